//! Finds what a JSON parser would ignore in a request: unknown fields, unknown names of enum values, fields that are given
//! twice, and text after the object. It leaves all other mistakes to the parser, and stops at the first syntax error.
//!
//! INVARIANT: each token is read once, and nothing is allocated for a valid request whose names have no escapes.

use std::borrow::Cow;
use std::fmt;
use std::sync::LazyLock;

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::codec::json_tokens::Tokens;
use crate::descriptors::POOL;
use crate::strict::clients::{self, Part};
use crate::strict::{IgnoredPartError, Strictness, cut, nearest, quoted};

/// The parser refuses objects and lists that are nested deeper.
const DEPTH_MAX: usize = 128;

/// The types of all objects that a request can have. A field names a type by its index.
#[derive(Debug)]
pub(crate) struct Schema {
    pub(crate) objects: Vec<ObjectType>,
    /// Go's own parser, which reads v2's bodies in etcd, ignores the case of names.
    pub(crate) ignores_case: bool,
}

/// A type of object, with at most 64 fields.
#[derive(Debug)]
pub(crate) struct ObjectType {
    pub(crate) name: String,
    pub(crate) fields: Vec<Field>,
}

/// A field of an object.
#[derive(Debug)]
pub(crate) struct Field {
    /// The name in the manual, and its other spelling.
    pub(crate) names: [String; 2],
    pub(crate) value: ValueType,
}

/// What a field holds, alone or in a list.
#[derive(Debug)]
pub(crate) enum ValueType {
    /// An object of the type with this index.
    Object(usize),
    /// One of these names, or a number.
    Enum(Vec<String>),
    /// A value without names.
    Plain,
}

/// The messages of v3.
pub(crate) static MESSAGES: LazyLock<Schema> = LazyLock::new(|| {
    let field = |field: FieldDescriptor| Field {
        names: [field.name().to_owned(), field.json_name().to_owned()],
        value: match field.kind() {
            Kind::Message(inner) => ValueType::Object(message_index(&inner)),
            Kind::Enum(values) => {
                ValueType::Enum(values.values().map(|value| value.name().to_owned()).collect())
            }
            _ => ValueType::Plain,
        },
    };
    let object = |message: MessageDescriptor| ObjectType {
        name: message.name().to_owned(),
        fields: message.fields().map(field).collect(),
    };
    Schema { objects: POOL.all_messages().map(object).collect(), ignores_case: false }
});

/// The index of a message in [`MESSAGES`].
pub(crate) fn message_index(message: &MessageDescriptor) -> usize {
    POOL.all_messages().position(|known| known == *message).expect("the messages are built in")
}

impl Schema {
    /// Checks a body with the object type `root`. `on_token` sees every token of the body, also after a mistake.
    pub(crate) fn check(
        &self,
        root: usize,
        json: &[u8],
        strictness: &Strictness,
        mut on_token: impl FnMut(&[u8]),
    ) -> Result<(), IgnoredPartError> {
        let tokens = Tokens::new(json).inspect(|token| on_token(token));
        let mut walk = Walk { schema: self, strictness, tokens };
        let outcome = walk.check_body(&self.objects[root]);
        walk.tokens.for_each(drop);
        match outcome {
            Err(Stop::Ignored(error)) => Err(error),
            Ok(()) | Err(Stop::Syntax) => Ok(()),
        }
    }
}

/// Refuses the text after the only object of a request.
pub(crate) fn refuse_trailing_text(strictness: &Strictness) -> Result<(), IgnoredPartError> {
    strictness.refuse("trailing text", || {
        "kvorum: the body goes on after its JSON object; check the braces, and send one object per request".to_owned()
    })
}

enum Stop {
    Ignored(IgnoredPartError),
    Syntax,
}

impl From<IgnoredPartError> for Stop {
    fn from(error: IgnoredPartError) -> Self {
        Self::Ignored(error)
    }
}

/// The way to a value, like `success[0].request_put`. It lives on the stack, and becomes text only for an error.
#[derive(Clone, Copy)]
enum Path<'a> {
    Root(&'a str),
    Field(&'a Self, &'a str),
    Element(&'a Self, usize),
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(object) => write!(f, "the {object}"),
            Self::Field(Self::Root(_), name) => f.write_str(name),
            Self::Field(parent, name) => write!(f, "{parent}.{name}"),
            Self::Element(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

struct Walk<'a, T> {
    schema: &'a Schema,
    strictness: &'a Strictness,
    tokens: T,
}

impl<'t, T: Iterator<Item = &'t [u8]>> Walk<'_, T> {
    fn next_token(&mut self) -> Result<&'t [u8], Stop> {
        self.tokens.next().ok_or(Stop::Syntax)
    }

    /// The first token of the next entry of an object or a list; `None` at its `end`.
    fn next_entry(&mut self, end: &[u8]) -> Result<Option<&'t [u8]>, Stop> {
        match self.next_token()? {
            b"," => self.next_token().map(Some),
            token => Ok((token != end).then_some(token)),
        }
    }

    fn check_body(&mut self, object: &ObjectType) -> Result<(), Stop> {
        match self.next_token()? {
            b"{" => self.check_object(object, &Path::Root(&object.name), DEPTH_MAX)?,
            b"null" => {}
            word if word.starts_with(b"null") => return Ok(refuse_trailing_text(self.strictness)?),
            _ => return Err(Stop::Syntax),
        }
        if self.tokens.next().is_some() {
            refuse_trailing_text(self.strictness)?;
        }
        Ok(())
    }

    /// Checks the fields after an opening brace.
    fn check_object(&mut self, object: &ObjectType, path: &Path<'_>, depth_left: usize) -> Result<(), Stop> {
        let mut given = 0_u64;
        while let Some(name) = self.next_entry(b"}")? {
            let name = string_content(name)?;
            let (b":", first) = (self.next_token()?, self.next_token()?) else { return Err(Stop::Syntax) };
            let is_name = |known: &String| {
                known.as_bytes() == &*name
                    || (self.schema.ignores_case && known.as_bytes().eq_ignore_ascii_case(&name))
            };
            let Some(index) = object.fields.iter().position(|field| field.names.iter().any(is_name)) else {
                self.refuse_unknown_field(object, path, &name)?;
                self.skip_value(first)?;
                continue;
            };
            let field = &object.fields[index];
            let path = Path::Field(path, &field.names[0]);
            if given & (1 << index) != 0 {
                self.strictness.refuse((&object.name, index), || {
                    format!("kvorum: the field {path} is given twice; give it once, and in one spelling")
                })?;
            }
            given |= 1 << index;
            self.check_value(field, first, &path, depth_left)?;
        }
        Ok(())
    }

    fn refuse_unknown_field(&self, object: &ObjectType, path: &Path<'_>, name: &[u8]) -> Result<(), Stop> {
        let is_this = |part: &Part| matches!(part, Part::Field(of, field) if *of == object.name && field.as_bytes() == name);
        if !clients::is_sent(is_this) {
            self.strictness.refuse((&object.name, cut(name)), || {
                let advice = nearest::advice(name, object.fields.iter().map(|field| field.names[0].as_str()));
                format!("kvorum: the field {} does not exist in {path}; {advice}", quoted(name))
            })?;
        }
        Ok(())
    }

    /// Checks the value of `field` that starts with `first`, or one of its elements.
    fn check_value(
        &mut self,
        field: &Field,
        first: &'t [u8],
        path: &Path<'_>,
        depth_left: usize,
    ) -> Result<(), Stop> {
        let depth_left = depth_left.checked_sub(1).ok_or(Stop::Syntax)?;
        match (&field.value, first) {
            (ValueType::Object(inner), b"{") => {
                let schema = self.schema;
                self.check_object(&schema.objects[*inner], path, depth_left)
            }
            (ValueType::Object(_) | ValueType::Enum(_), b"[") => {
                let mut index = 0;
                while let Some(first) = self.next_entry(b"]")? {
                    self.check_value(field, first, &Path::Element(path, index), depth_left)?;
                    index += 1;
                }
                Ok(())
            }
            (ValueType::Enum(names), [b'"', ..]) => {
                let name = string_content(first)?;
                if !names.iter().any(|known| known.as_bytes() == &*name) {
                    self.strictness.refuse(names, || {
                        let advice = nearest::advice(&name, names.iter().map(String::as_str));
                        format!("kvorum: the field {path} has the unknown value {}; {advice}", quoted(&name))
                    })?;
                }
                Ok(())
            }
            _ => self.skip_value(first),
        }
    }

    fn skip_value(&mut self, first: &'t [u8]) -> Result<(), Stop> {
        crate::codec::json_tokens::skip_value(&mut self.tokens, first).ok_or(Stop::Syntax)
    }
}

/// The text of a string token.
fn string_content(token: &[u8]) -> Result<Cow<'_, [u8]>, Stop> {
    match token {
        [b'"', content @ .., b'"'] if !content.contains(&b'\\') => Ok(Cow::Borrowed(content)),
        // If this fails, the parser refuses the request too.
        _ => serde_json::from_slice::<String>(token)
            .map(|text| text.into_bytes().into())
            .map_err(|_| Stop::Syntax),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_every_message_fit_into_the_mask() {
        assert!(MESSAGES.objects.iter().all(|object| object.fields.len() <= u64::BITS as usize));
    }

    #[test]
    fn every_token_is_seen_whatever_the_mistake() {
        let root =
            message_index(&POOL.get_message_by_name("etcdserverpb.TxnRequest").expect("a known message"));
        let deep = format!(r#"{{"success":{}"#, "[".repeat(100_000));
        for json in [r#"{"x":1,"success":[{},{}]}"#, r#"{"success" [{},{}]}"#, "{} {}", "[{}]", &deep] {
            let mut seen = 0;
            drop(MESSAGES.check(root, json.as_bytes(), &Strictness::default(), |_| seen += 1));
            assert_eq!(seen, Tokens::new(json.as_bytes()).count());
        }
    }
}
