//! The description of the JSON API for tools, generated from the descriptors: `/openapi.json` in the format of OpenAPI
//! 3.0, and `/swagger.json` in that of Swagger 2.0, like etcd's own description.
//!
//! INVARIANT: it describes exactly the supported paths.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use crate::descriptors::POOL;
use crate::rpc::Rpc;

/// OpenAPI 3.0.
pub(crate) static OPENAPI: LazyLock<Bytes> = LazyLock::new(|| SpecBuilder::build(Dialect::OpenApi));

/// Swagger 2.0.
pub(crate) static SWAGGER: LazyLock<Bytes> = LazyLock::new(|| SpecBuilder::build(Dialect::Swagger));

const HINT_DESCRIPTION: &str = "What to correct. It is written for people, and its wording may change.";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    OpenApi,
    Swagger,
}

impl Dialect {
    /// A reference to a schema.
    fn schema_reference(self, name: &str) -> Value {
        match self {
            Self::OpenApi => json!({ "$ref": format!("#/components/schemas/{name}") }),
            Self::Swagger => json!({ "$ref": format!("#/definitions/{name}") }),
        }
    }

    /// The error of a streaming call. A request that is refused before the stream starts gets an ordinary error. After
    /// that, the error has the form of the stream's last line, even if it is the only one.
    fn failed_stream_schema(self) -> Value {
        match self {
            Self::OpenApi => {
                let properties = json!({ "error": self.schema_reference("StreamError") });
                let line = json!({ "type": "object", "required": ["error"], "properties": properties });
                json!({ "oneOf": [self.schema_reference("Error"), line] })
            }
            // Swagger has no alternatives, so the type stays open.
            Self::Swagger => error_schema(&json!({
                "description": "A string if the request was refused before the stream started, or else a StreamError.",
            })),
        }
    }

    /// A response with this schema.
    fn response_object(self, description: &str, schema: &Value) -> Value {
        match self {
            Self::OpenApi => {
                json!({ "description": description, "content": { "application/json": { "schema": schema } } })
            }
            Self::Swagger => json!({ "description": description, "schema": schema }),
        }
    }
}

/// A description under construction.
struct SpecBuilder {
    dialect: Dialect,
    schemas: BTreeMap<String, Value>,
}

impl SpecBuilder {
    fn build(dialect: Dialect) -> Bytes {
        let mut description = Self { dialect, schemas: BTreeMap::new() };
        description.schemas.insert("Error".to_owned(), error_schema(&json!({ "type": "string" })));
        description.schemas.insert("StreamError".to_owned(), stream_error_schema());
        let mut paths = Map::new();
        for rpc in Rpc::ALL {
            let (service, method) = rpc.service_and_method();
            let service = POOL.get_service_by_name(service).expect("the services are built in");
            let Some(method) = service.methods().find(|known| known.name() == method) else { continue };
            for (number, path) in rpc.json_paths().iter().enumerate() {
                let mut operation = description.operation_object(&method, number);
                if *rpc == Rpc::Authenticate {
                    operation["security"] = json!([]);
                }
                paths.insert(format!("/v3{path}"), json!({ "post": operation }));
            }
        }
        Bytes::from(description.root_document(&Value::Object(paths)).to_string())
    }

    fn root_document(&self, paths: &Value) -> Value {
        let info = json!({
            "title": "etcd v3 over JSON",
            "description": "Bytes are in base64, and 64-bit numbers are strings. Streams read several requests from \
                            the body, and return one line per response. /v3beta and /v3alpha are aliases of /v3.",
            "version": api::version::SERVER,
        });
        // The scheme has the same name as in etcd's description, so that generated clients keep their settings.
        let schemes = json!({ "ApiKey": {
            "type": "apiKey",
            "in": "header",
            "name": "Authorization",
            "description": "The token from /v3/auth/authenticate. It is needed only while authentication is enabled.",
        } });
        match self.dialect {
            Dialect::OpenApi => json!({
                "openapi": "3.0.3",
                "info": info,
                "paths": paths,
                "components": { "schemas": self.schemas, "securitySchemes": schemes },
                // The empty requirement makes the token optional.
                "security": [{ "ApiKey": [] }, {}],
            }),
            Dialect::Swagger => json!({
                "swagger": "2.0",
                "info": info,
                "consumes": ["application/json"],
                "produces": ["application/json"],
                "paths": paths,
                "definitions": self.schemas,
                "securityDefinitions": schemes,
                "security": [{ "ApiKey": [] }],
            }),
        }
    }

    /// A call. If it has several paths, the number of the path is appended to the name.
    fn operation_object(&mut self, method: &MethodDescriptor, number: usize) -> Value {
        let service = method.parent_service().name().to_owned();
        let mut id = format!("{service}_{}", method.name());
        if number > 0 {
            id.push_str(&(number + 1).to_string());
        }
        let request = self.message_schema(&method.input());
        let mut answer = self.message_schema(&method.output());
        let mut error = self.dialect.schema_reference("Error");
        if method.is_server_streaming() {
            let last = self.dialect.schema_reference("StreamError");
            answer = json!({ "type": "object", "properties": { "result": answer, "error": last } });
            error = self.dialect.failed_stream_schema();
        }
        let responses = json!({
            "200": self.dialect.response_object("The response.", &answer),
            "default": self.dialect.response_object("The error.", &error),
        });
        match self.dialect {
            Dialect::OpenApi => json!({
                "operationId": id,
                "tags": [service],
                "requestBody": { "required": true, "content": { "application/json": { "schema": request } } },
                "responses": responses,
            }),
            Dialect::Swagger => json!({
                "operationId": id,
                "tags": [service],
                "parameters": [{ "name": "body", "in": "body", "required": true, "schema": request }],
                "responses": responses,
            }),
        }
    }

    /// A reference to a message, whose schema is created at its first use.
    fn message_schema(&mut self, message: &MessageDescriptor) -> Value {
        let name = schema_name(message.full_name());
        if !self.schemas.contains_key(&name) {
            // A message can contain itself, like a transaction.
            self.schemas.insert(name.clone(), Value::Null);
            let fields = message.fields().map(|field| (field.name().to_owned(), self.field_schema(&field)));
            let properties: Map<String, Value> = fields.collect();
            self.schemas.insert(name.clone(), json!({ "type": "object", "properties": properties }));
        }
        self.dialect.schema_reference(&name)
    }

    fn enum_schema(&mut self, kind: &EnumDescriptor) -> Value {
        let name = schema_name(kind.full_name());
        let values: Vec<String> = kind.values().map(|value| value.name().to_owned()).collect();
        self.schemas
            .insert(name.clone(), json!({ "type": "string", "enum": values, "default": values.first() }));
        self.dialect.schema_reference(&name)
    }

    fn field_schema(&mut self, field: &FieldDescriptor) -> Value {
        let one = match field.kind() {
            Kind::Message(message) => self.message_schema(&message),
            Kind::Enum(kind) => self.enum_schema(&kind),
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "format": "byte" }),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({ "type": "string", "format": "int64" }),
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "string", "format": "uint64" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({ "type": "integer", "format": "int32" }),
            Kind::Uint32 | Kind::Fixed32 => json!({ "type": "integer", "format": "int64" }),
            Kind::Float | Kind::Double => json!({ "type": "number" }),
        };
        if field.is_list() { json!({ "type": "array", "items": one }) } else { one }
    }
}

/// The schema name for `etcdserverpb.RangeRequest.SortOrder`: tools do not accept dots.
fn schema_name(full_name: &str) -> String {
    full_name.replace('.', "")
}

/// An error whose field `error` has this schema.
fn error_schema(error: &Value) -> Value {
    json!({
        "type": "object",
        "properties": {
            "error": error,
            "code": { "type": "integer", "format": "int32" },
            "message": { "type": "string" },
            "hint": { "type": "string", "description": HINT_DESCRIPTION },
        },
    })
}

/// The field `error` in the last line of a failed stream.
fn stream_error_schema() -> Value {
    json!({
        "type": "object",
        "properties": {
            "grpc_code": { "type": "integer", "format": "int32" },
            "http_code": { "type": "integer", "format": "int32" },
            "message": { "type": "string" },
            "http_status": { "type": "string" },
            "code": { "type": "integer", "format": "int32" },
            "hint": { "type": "string", "description": HINT_DESCRIPTION },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All references in a value.
    fn collect_references<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
        match value {
            Value::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Value::as_str));
                fields.values().for_each(|value| collect_references(value, found));
            }
            Value::Array(items) => items.iter().for_each(|item| collect_references(item, found)),
            _ => {}
        }
    }

    #[test]
    fn spec_has_every_path_and_all_references_resolve() {
        for (text, prefix, schemas) in [
            (&*OPENAPI, "#/components/schemas/", "/components/schemas"),
            (&*SWAGGER, "#/definitions/", "/definitions"),
        ] {
            let description: Value = serde_json::from_slice(text).expect("it is JSON");
            for path in Rpc::ALL.iter().flat_map(|rpc| rpc.json_paths()) {
                let operation = &description["paths"][format!("/v3{path}")]["post"];
                assert!(operation["operationId"].is_string(), "{path}");
            }
            let known = description.pointer(schemas).and_then(Value::as_object).expect("schemas");
            let mut found = Vec::new();
            collect_references(&description, &mut found);
            for reference in found {
                let name = reference.strip_prefix(prefix).expect("a reference to a schema");
                assert!(known[name].is_object(), "{name}");
            }
            let put = &known["etcdserverpbPutRequest"]["properties"];
            assert_eq!(put["lease"], json!({ "type": "string", "format": "int64" }));
            assert_eq!(put["key"]["format"], "byte");
            assert_eq!(
                known["etcdserverpbRangeRequestSortOrder"]["enum"],
                json!(["NONE", "ASCEND", "DESCEND"])
            );
        }
    }
}
