//! Checks answers of the JSON API against the descriptions that the gateway serves.

use gateway::Limits;
use serde_json::{Value, json};

use crate::TestGateway;
use crate::golden::{parse_request, send_http1};

/// The requests of these files succeed and fail in all the ways that the gateway has.
const GOLDEN_FILES: [&str; 4] = [
    include_str!("golden/json.txt"),
    include_str!("golden/leases.txt"),
    include_str!("golden/members.txt"),
    include_str!("golden/streams.txt"),
];

/// Sends a request in the form of the golden files. Returns the status, and the JSON value of each line of the body.
pub(crate) async fn call(gateway: &TestGateway, request: &str) -> (String, Vec<Value>) {
    let answer = send_http1(gateway, request).await;
    let status = answer.lines().find(|line| !line.starts_with('>')).expect("a status").to_owned();
    let lines = answer.split_once("\n\n").unwrap_or_default().1.lines();
    (status, lines.map(|line| serde_json::from_str(line.trim_end_matches('\\')).expect("JSON")).collect())
}

pub(crate) async fn description(gateway: &TestGateway, path: &str) -> Value {
    call(gateway, &format!("GET {path}")).await.1.remove(0)
}

/// Whether a value fits a schema. Unlike in JSON Schema, a field that is not described does not fit.
fn fits(document: &Value, schema: &Value, value: &Value) -> bool {
    if let Some(reference) = schema["$ref"].as_str() {
        return fits(document, document.pointer(&reference[1..]).expect("a known schema"), value);
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        return choices.iter().filter(|choice| fits(document, choice, value)).count() == 1;
    }
    match (schema["type"].as_str(), value) {
        (Some("object"), Value::Object(fields)) => {
            let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            required.all(|name| fields.contains_key(name))
                && fields.iter().all(|(name, field)| fits(document, &schema["properties"][name], field))
        }
        (Some("array"), Value::Array(items)) => {
            items.iter().all(|item| fits(document, &schema["items"], item))
        }
        (Some("string"), Value::String(_)) => {
            schema["enum"].as_array().is_none_or(|names| names.contains(value))
        }
        (Some("integer"), Value::Number(number)) => number.is_i64(),
        (Some("boolean"), Value::Bool(_)) => true,
        (Some(_), _) => false,
        (None, _) => schema.is_object(),
    }
}

#[tokio::test]
async fn answers_and_errors_fit_both_descriptions() {
    let gateway = TestGateway::start(Limits::default()).await;
    let openapi = description(&gateway, "/openapi.json").await;
    let swagger = description(&gateway, "/swagger.json").await;
    let cases = GOLDEN_FILES.iter().flat_map(|file| file.split_inclusive("====\n"));
    let recorded = cases.filter_map(|case| case.split_once("----\n")).map(|(request, _)| {
        request.split_inclusive('\n').skip_while(|line| line.starts_with('#')).collect::<String>()
    });
    let routes = openapi["paths"].as_object().expect("paths").keys();
    let malformed = routes.flat_map(|route| [format!("POST {route}\n\nkey=a"), format!("GET {route}")]);
    let (mut results, mut errors, mut stream_errors) = (0, 0, 0);
    for request in recorded.chain(malformed) {
        let (method, route, ..) = parse_request(&request);
        if !matches!(method, "GET" | "POST") || openapi["paths"].get(route).is_none() {
            continue;
        }
        let (status, values) = call(&gateway, &request).await;
        for value in values {
            for (document, place) in [(&openapi, "/content/application~1json/schema"), (&swagger, "/schema")]
            {
                let responses = &document["paths"][route]["post"]["responses"];
                let schema = responses.get(&status).unwrap_or(&responses["default"]).pointer(place);
                assert!(fits(document, schema.expect("a schema"), &value), "{request}: {status} {value}");
            }
            match value["error"] {
                Value::Null => results += 1,
                Value::Object(_) => stream_errors += 1,
                _ => errors += 1,
            }
        }
    }
    assert!(results > 30 && errors > 100 && stream_errors > 1, "{results}, {errors}, {stream_errors}");
    gateway.stop().await;
}

#[tokio::test]
async fn both_descriptions_declare_the_token_except_for_the_login() {
    let gateway = TestGateway::start(Limits::default()).await;
    for (path, schemes) in
        [("/openapi.json", "/components/securitySchemes"), ("/swagger.json", "/securityDefinitions")]
    {
        let document = description(&gateway, path).await;
        let scheme = &document.pointer(schemes).expect("security schemes")["ApiKey"];
        assert_eq!([&scheme["type"], &scheme["in"], &scheme["name"]], ["apiKey", "header", "Authorization"]);
        assert_eq!(document["security"][0], json!({ "ApiKey": [] }));
        assert_eq!(document["paths"]["/v3/auth/authenticate"]["post"]["security"], json!([]));
    }
    gateway.stop().await;
}
