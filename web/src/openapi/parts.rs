//! Building blocks of the OpenAPI document.

use utoipa::openapi::path::{
    Operation, OperationBuilder, Parameter, ParameterBuilder, ParameterIn,
};
use utoipa::openapi::request_body::{RequestBody, RequestBodyBuilder};
use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, Schema, SchemaType, Type};

pub type Node = Schema;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, HttpMethod, RefOr, Required, Response, ResponseBuilder};

pub const READERS: [HttpMethod; 3] = [HttpMethod::Get, HttpMethod::Head, HttpMethod::Options];

/// The request and responses of one method on one path.
#[derive(Clone)]
pub struct Described {
    pub what: &'static str,
    pub parameters: Vec<Parameter>,
    /// The schema of the request's body, and whether it is required.
    pub body: Option<(Node, bool)>,
    /// Status, meaning and body of each response.
    pub responses: Vec<(u16, &'static str, Payload)>,
    /// Requires authentication, if configured.
    pub guarded: bool,
}

/// The body of a response.
#[derive(Clone)]
pub enum Payload {
    Nothing,
    /// Text, or JSON if the client accepts it.
    Text,
    Json(Node),
    Other(&'static str),
    /// JSON, or this type if the client accepts it.
    Either(Node, &'static str),
}

impl Described {
    pub fn reading(what: &'static str, responses: Vec<(u16, &'static str, Payload)>) -> Self {
        let mut described = Self {
            what,
            parameters: Vec::new(),
            body: None,
            responses,
            guarded: false,
        };
        described
            .responses
            .push((400, "the request is not valid", Payload::Text));
        described
    }
    pub fn with(self, parameters: Vec<Parameter>) -> Self {
        Self { parameters, ..self }
    }
    /// Without bodies, for HEAD and OPTIONS.
    pub fn bare(self) -> Self {
        let responses = self
            .responses
            .into_iter()
            .map(|(code, what, _)| (code, what, Payload::Nothing))
            .collect();
        Self { responses, ..self }
    }
}

pub fn operation(id: &str, described: Described) -> Operation {
    let mut operation = OperationBuilder::new()
        .operation_id(Some(id))
        .summary(Some(described.what));
    for parameter in described.parameters {
        operation = operation.parameter(parameter);
    }
    if let Some((schema, required)) = described.body {
        operation = operation.request_body(Some(body(schema, required)));
    }
    for (code, what, payload) in described.responses {
        operation = operation.response(code.to_string(), response(what, payload));
    }
    operation = operation.response(
        "421",
        response(
            "the request is for another member; nothing was done",
            Payload::Nothing,
        ),
    );
    if described.guarded {
        operation = operation.security(SecurityRequirement::new("login", Vec::<String>::new()));
    }
    operation.build()
}

fn body(schema: Node, required: bool) -> RequestBody {
    let required = if required {
        Required::True
    } else {
        Required::False
    };
    RequestBodyBuilder::new()
        .content("application/json", Content::new(Some(schema)))
        .required(Some(required))
        .build()
}

fn response(what: &str, payload: Payload) -> Response {
    let response = ResponseBuilder::new().description(what);
    let with = |response: ResponseBuilder, kind: &str, schema| {
        response.content(kind, Content::new(Some(schema)))
    };
    match payload {
        Payload::Nothing => response,
        Payload::Text => with(
            with(response, "text/plain", text()),
            "application/json",
            map(),
        ),
        Payload::Json(schema) => with(response, "application/json", schema),
        Payload::Other(kind) => with(response, kind, text()),
        Payload::Either(schema, kind) => {
            with(with(response, "application/json", schema), kind, text())
        }
    }
    .build()
}

/// The method name for an operation ID, such as `get`.
pub fn word(method: &HttpMethod) -> &'static str {
    match method {
        HttpMethod::Head => "head",
        HttpMethod::Options => "options",
        _ => "get",
    }
}

pub fn basic_login() -> SecurityScheme {
    let what = "user name and password of restapi.authentication, if that is set";
    SecurityScheme::Http(
        HttpBuilder::new()
            .scheme(HttpAuthScheme::Basic)
            .description(Some(what))
            .build(),
    )
}

pub fn query(name: &str, what: &str, schema: Node) -> Parameter {
    parameter(name, what, schema, ParameterIn::Query)
}

pub fn parameter(name: &str, what: &str, schema: Node, place: ParameterIn) -> Parameter {
    let required = if matches!(place, ParameterIn::Path) {
        Required::True
    } else {
        Required::False
    };
    let parameter = ParameterBuilder::new()
        .name(name)
        .description(Some(what))
        .schema(Some(schema));
    parameter.parameter_in(place).required(required).build()
}

fn of(kind: Type) -> ObjectBuilder {
    ObjectBuilder::new().schema_type(SchemaType::new(kind))
}
pub fn text() -> Node {
    of(Type::String).into()
}
pub fn one_of(words: &[&str]) -> Node {
    of(Type::String)
        .enum_values(Some(words.iter().copied()))
        .into()
}
pub fn text_like(pattern: &str) -> Node {
    of(Type::String).pattern(Some(pattern)).into()
}
pub fn flag() -> Node {
    of(Type::Boolean).into()
}
pub fn number(min: isize, max: isize) -> Node {
    let limit = |n| Some(utoipa::Number::Int(n));
    of(Type::Integer)
        .minimum(limit(min))
        .maximum(limit(max))
        .into()
}
pub fn text_or_null() -> Node {
    or_null(Type::String)
}
pub fn number_or_null() -> Node {
    or_null(Type::Integer)
}
fn or_null(kind: Type) -> Node {
    ObjectBuilder::new()
        .schema_type(SchemaType::from_iter([kind, Type::Null]))
        .into()
}
pub fn map() -> Node {
    of(Type::Object).into()
}
pub fn list(items: Node) -> Node {
    ArrayBuilder::new().items(RefOr::T(items)).into()
}
pub fn anything() -> Node {
    ObjectBuilder::new()
        .schema_type(SchemaType::AnyValue)
        .into()
}
/// An object with these keys. Those of the second list are required.
pub fn object(keys: Vec<(&str, Node)>, needed: &[&str]) -> Node {
    let object = keys
        .into_iter()
        .fold(of(Type::Object), |object, (key, schema)| {
            object.property(key, schema)
        });
    needed
        .iter()
        .fold(object, |object, key| object.required(*key))
        .into()
}
