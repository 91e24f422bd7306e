//! Finds what a JSON parser would ignore in a request: unknown fields, unknown names of enum values, fields that are given
//! twice, and text after the object. It leaves all other mistakes to the parser, and stops at the first syntax error.
//!
//! An unknown field is refused if its name resembles one that has an effect, if its object lacks a main part that it could
//! stand for, or if it contains a field that its object lacks. Any other is a library's own, and is ignored.
//!
//! INVARIANT: nothing is allocated for a valid request whose names have no escapes.
//! INVARIANT: it gets at least as far as the parser, so it sees each string that the parser would refuse for its type.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hash;
use std::ops::ControlFlow;

use crate::codec::json_schema::{FIELDS_MAX, Field, ObjectType, Schema, ValueType};
use crate::codec::json_tokens::{self, Tokens};
use crate::strict::clients::{self, Part};
use crate::strict::vocabulary::LOOKUPS_MAX;
use crate::strict::{IgnoredPartError, PartKind, Strictness, cut, nearest, quoted};

/// The parser refuses objects and lists that are nested deeper.
const DEPTH_MAX: usize = 128;

/// What is wrong with a body.
#[derive(Debug)]
pub(crate) struct Findings {
    /// Fails with the first part that is refused.
    pub(crate) parts: Result<(), IgnoredPartError>,
    /// Whether a string stands in place of an object, a list or a boolean. The parser must not get such a body, because its
    /// error would contain the whole string, escaped to up to six times its size.
    pub(crate) has_misplaced_string: bool,
}

impl Schema {
    /// Checks a body with the object type `root`. `on_token` sees every token of the body, also after a mistake, until it breaks.
    pub(crate) fn check(
        &self,
        root: usize,
        json: &[u8],
        strictness: &Strictness,
        on_token: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Findings {
        let mut walk = Walk {
            schema: self,
            strictness,
            tokens: Tokens::new(json),
            on_token,
            parts: Ok(()),
            ignored: None,
            looked_up: Vec::new(),
        };
        let outcome = walk.check_body(&self.objects[root]);
        while walk.next_token().is_ok() {}
        if let (Ok(()), Some((object, name))) = (&walk.parts, &walk.ignored) {
            strictness.ignore(PartKind::Field, (object, cut(name)), || {
                format!("the field {} in the {object}", quoted(name))
            });
        }
        Findings { parts: walk.parts, has_misplaced_string: matches!(outcome, Err(Stop::MisplacedString)) }
    }
}

/// Refuses the text after the only object of a request.
pub(crate) fn refuse_trailing_text(strictness: &Strictness) -> Result<(), IgnoredPartError> {
    strictness.refuse(PartKind::Body, "trailing text", || {
        "kvorum: the body goes on after its JSON object; check the braces, and send one object per request".to_owned()
    })
}

/// Why the parser will refuse the body.
enum Stop {
    MisplacedString,
    Syntax,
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

/// The names of the first unknown fields of an object whose values could be meant for a known field.
#[derive(Default)]
struct Substitutes<'t> {
    for_scalar: Option<Cow<'t, [u8]>>,
    for_object: Option<Cow<'t, [u8]>>,
    /// For each field of the object, the first unknown one that contains it, as `options` may contain `lease`.
    wrappers: BTreeMap<usize, Cow<'t, [u8]>>,
}

struct Walk<'a, 't, F> {
    schema: &'a Schema,
    strictness: &'a Strictness,
    tokens: Tokens<'t>,
    on_token: F,
    parts: Result<(), IgnoredPartError>,
    /// The first field that is ignored, after the name of its object.
    ignored: Option<(&'a str, Cow<'t, [u8]>)>,
    /// The unknown names so far, each with the name of its object, and whether it resembles a known one.
    looked_up: Vec<(&'a str, Cow<'t, [u8]>, bool)>,
}

impl<'a, 't, F: FnMut(&[u8]) -> ControlFlow<()>> Walk<'a, 't, F> {
    #[inline]
    fn next_token(&mut self) -> Result<&'t [u8], Stop> {
        self.tokens.next().filter(|token| (self.on_token)(token).is_continue()).ok_or(Stop::Syntax)
    }

    /// The first token of the next entry of an object or a list; `None` at its `end`.
    fn next_entry(&mut self, end: &[u8]) -> Result<Option<&'t [u8]>, Stop> {
        match self.next_token()? {
            b"," => self.next_token().map(Some),
            token => Ok((token != end).then_some(token)),
        }
    }

    /// Refuses a field, unless the request is refused already.
    fn refuse(&mut self, part: impl Hash, problem: impl FnOnce() -> String) {
        if self.parts.is_ok() {
            self.parts = self.strictness.refuse(PartKind::Field, part, problem);
        }
    }

    fn check_body(&mut self, object: &'a ObjectType) -> Result<(), Stop> {
        let has_trailing_text = match self.next_token()? {
            b"{" => self.check_object(object, &Path::Root(&object.name), DEPTH_MAX).map(|()| false)?,
            [b'"', ..] => return Err(Stop::MisplacedString),
            word if word.starts_with(b"null") => word != b"null",
            _ => return Err(Stop::Syntax),
        };
        if (has_trailing_text || self.next_token().is_ok()) && self.parts.is_ok() {
            self.parts = refuse_trailing_text(self.strictness);
        }
        Ok(())
    }

    /// Checks the fields after an opening brace.
    fn check_object(
        &mut self,
        object: &'a ObjectType,
        path: &Path<'_>,
        depth_left: usize,
    ) -> Result<(), Stop> {
        // The first token of the value of each field.
        let mut given: [Option<&[u8]>; FIELDS_MAX] = [None; FIELDS_MAX];
        let mut substitutes = Substitutes::default();
        while let Some(name) = self.next_entry(b"}")? {
            let name = string_content(name)?;
            let b":" = self.next_token()? else { return Err(Stop::Syntax) };
            let is_name = |known: &String| {
                known.as_bytes() == &*name
                    || (self.schema.ignores_case && known.as_bytes().eq_ignore_ascii_case(&name))
            };
            let Some(index) = object.fields.iter().position(|field| field.names.iter().any(is_name)) else {
                self.check_unknown_field(object, path, name, &mut substitutes)?;
                continue;
            };
            let (field, first) = (&object.fields[index], self.next_token()?);
            let path = Path::Field(path, &field.names[0]);
            match given[index].replace(first) {
                None => {}
                Some(earlier) if earlier == first && !matches!(first, b"{" | b"[") => {
                    self.ignored.get_or_insert((&object.name, name));
                }
                Some(_) => self.refuse((&object.name, index), || {
                    format!("kvorum: the field {path} is given twice; give it once, and in one spelling")
                }),
            }
            if field.is_list && first.starts_with(b"\"") {
                return Err(Stop::MisplacedString);
            }
            self.check_value(field, first, &path, depth_left)?;
        }
        if substitutes.for_scalar.is_some() {
            self.check_main_parts(object, path, &given, &substitutes);
        }
        Ok(())
    }

    /// Checks a field that `object` does not have, and skips its value.
    #[cold]
    fn check_unknown_field(
        &mut self,
        object: &'a ObjectType,
        path: &Path<'_>,
        name: Cow<'t, [u8]>,
        substitutes: &mut Substitutes<'t>,
    ) -> Result<(), Stop> {
        let (rest, first) = (self.tokens.rest(), self.next_token()?);
        self.skip_value(first)?;
        let value = &rest[..rest.len() - self.tokens.rest().len()];
        let is_this = |part: &Part| matches!(part, Part::Field(of, field) if *of == object.name && field.as_bytes() == &*name);
        // A field with `null` counts as missing.
        if self.parts.is_ok() && first != b"null" && !clients::is_sent(is_this) {
            if self.resembles_known_name(object, name.clone()) {
                self.refuse_unknown_field(object, path, &name, None);
                return Ok(());
            }
            if !is_zero(value) {
                substitutes.for_scalar.get_or_insert_with(|| name.clone());
                for inner in field_names(value) {
                    let is_it = |field: &Field| field.names.iter().any(|known| known.as_bytes() == &*inner);
                    if let Some(index) = object.fields.iter().position(is_it) {
                        substitutes.wrappers.entry(index).or_insert_with(|| name.clone());
                    }
                }
                if substitutes.for_object.is_none()
                    && object.has_object_field()
                    && self.has_known_name(object, value)
                {
                    substitutes.for_object = Some(name.clone());
                }
            }
        }
        self.ignored.get_or_insert((&object.name, name));
        Ok(())
    }

    /// Whether a name resembles one of `object` or of its subject. That takes long, so each name is looked up once.
    fn resembles_known_name(&mut self, object: &'a ObjectType, name: Cow<'t, [u8]>) -> bool {
        if let Some((.., resembles)) =
            self.looked_up.iter().find(|(of, known, _)| *known == name && *of == object.name)
        {
            return *resembles;
        }
        if self.looked_up.len() == LOOKUPS_MAX {
            return true;
        }
        let resembles = object.has_field_like(&name) || object.subject.has_name_like(&name);
        self.looked_up.push((&object.name, name, resembles));
        resembles
    }

    /// Whether a value has a field with such a name, at any depth.
    fn has_known_name(&mut self, object: &'a ObjectType, value: &'t [u8]) -> bool {
        field_names(value).any(|name| self.resembles_known_name(object, name))
    }

    /// Refuses an unknown field that may stand for a main part which is missing, or contains a missing field.
    #[cold]
    fn check_main_parts(
        &mut self,
        object: &ObjectType,
        path: &Path<'_>,
        given: &[Option<&[u8]>],
        substitutes: &Substitutes<'_>,
    ) {
        let is_missing = |index: &usize| matches!(given[*index], None | Some(b"null" | b"false"));
        for part in object.main_parts.iter().filter(|part| part.iter().all(is_missing)) {
            let field = &object.fields[part[0]];
            // If the object has no known field at all, any value may be meant for it.
            let takes_object =
                matches!(field.value, ValueType::Object(_)) && given.iter().any(Option::is_some);
            if let Some(name) = if takes_object { &substitutes.for_object } else { &substitutes.for_scalar } {
                return self.refuse_unknown_field(object, path, name, (part.len() <= 2).then_some(field));
            }
        }
        if let Some((index, name)) = substitutes.wrappers.iter().find(|(index, _)| given[**index].is_none()) {
            self.refuse_unknown_field(object, path, name, Some(&object.fields[*index]));
        }
    }

    fn refuse_unknown_field(
        &mut self,
        object: &ObjectType,
        path: &Path<'_>,
        name: &[u8],
        missing: Option<&Field>,
    ) {
        self.refuse((&object.name, cut(name)), || {
            let missing = missing.map_or_default(|field| format!(", and {} is missing", field.names[0]));
            let advice = nearest::advice(name, object.field_names());
            format!("kvorum: the field {} does not exist in {path}{missing}; {advice}", quoted(name))
        });
    }

    /// Checks the value of `field` that starts with `first`, or one of its elements.
    fn check_value(
        &mut self,
        field: &Field,
        first: &'t [u8],
        path: &Path<'_>,
        depth_left: usize,
    ) -> Result<(), Stop> {
        if let (ValueType::Object(_) | ValueType::Bool, [b'"', ..]) = (&field.value, first) {
            return Err(Stop::MisplacedString);
        }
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
                    self.refuse(names, || {
                        let advice = nearest::advice(&name, names.iter().map(String::as_str));
                        format!("kvorum: the field {path} has the unknown value {}; {advice}", quoted(&name))
                    });
                }
                Ok(())
            }
            _ => self.skip_value(first),
        }
    }

    fn skip_value(&mut self, first: &'t [u8]) -> Result<(), Stop> {
        json_tokens::skip_value(&mut std::iter::from_fn(|| self.next_token().ok()), first).ok_or(Stop::Syntax)
    }
}

/// The names of the fields within a value, at any depth.
fn field_names(value: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let mut previous: &[u8] = &[];
    Tokens::new(value).filter_map(move |token| {
        let name = std::mem::replace(&mut previous, token);
        (token == b":").then(|| string_content(name).ok())?
    })
}

/// Whether a value is the one that a missing field has, so that it changes nothing whichever field it stands for.
fn is_zero(value: &[u8]) -> bool {
    Tokens::new(value).all(|token| matches!(token, b"0" | b"false" | b"\"\"" | b"[" | b"]" | b"{" | b"}"))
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
    use crate::codec::json_schema::{MESSAGES, message_index};
    use crate::descriptors::POOL;

    fn check_txn(json: &str, on_token: impl FnMut(&[u8]) -> ControlFlow<()>) -> Findings {
        let root =
            message_index(&POOL.get_message_by_name("etcdserverpb.TxnRequest").expect("a known message"));
        MESSAGES.check(root, json.as_bytes(), &Strictness::new(false, &telemetry::Registry::new()), on_token)
    }

    #[test]
    fn every_token_is_seen_whatever_the_mistake() {
        let deep = format!(r#"{{"success":{}"#, "[".repeat(100_000));
        for json in [r#"{"x":1,"success":[{},{}]}"#, r#"{"success" [{},{}]}"#, "{} {}", "[{}]", &deep] {
            let mut seen = 0;
            check_txn(json, |_| {
                seen += 1;
                ControlFlow::Continue(())
            });
            assert_eq!(seen, Tokens::new(json.as_bytes()).count());
        }
    }

    #[test]
    fn own_field_may_be_repeated_and_the_number_of_different_ones_is_limited() {
        let check = |name: fn(usize) -> String| {
            let operation = |number| format!(r#"{{"request_range":{{"key":"YQ==","{}":1}}}}"#, name(number));
            let operations: Vec<String> = (0..=LOOKUPS_MAX).map(operation).collect();
            check_txn(&format!(r#"{{"success":[{}]}}"#, operations.join(",")), |_| ControlFlow::Continue(()))
                .parts
        };
        assert_eq!(check(|_| "own".to_owned()), Ok(()));
        assert!(check(|number| format!("own{number}")).is_err_and(|error| error.0.contains("'own64'")));
    }

    #[test]
    fn string_that_the_parser_would_quote_is_found_also_after_a_refusal() {
        for (json, expected) in [
            (r#""x""#, true),
            (r#"{"success":"x"}"#, true),
            (r#"{"sucess":[],"failure":[{},"x"]}"#, true),
            (r#"{"success":[{"request_put":"x"}]}"#, true),
            (r#"{"success":[{"request_put":{"key":"a","key":"b","prev\u005fkv":"x"}}]}"#, true),
            (r#"{"success":[{"request_range":{"key":"x","limit":"x","sort_order":"x","y":"x"}}]}"#, false),
        ] {
            assert_eq!(
                check_txn(json, |_| ControlFlow::Continue(())).has_misplaced_string,
                expected,
                "{json}"
            );
        }
    }
}
