//! Parses the route table against the proto descriptors, and finds the route of a request.

use std::sync::LazyLock;

use http::Method;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use reeve_proto::Rpc;

use super::json::{DURATION, is_well_known};
use super::names::{self, POOL};
use super::table;

pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
pub(super) const IF_MATCH: &str = "If-Match";

/// The parsed routes. A row that does not parse is skipped here. The test `every_row_is_valid_and_reachable` catches
/// such a row.
pub(super) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let rows = table::ROUTES.iter();
    rows.filter_map(|(rpc, row)| Route::parse(*rpc, row).ok()).collect()
});

/// One row of the route table.
pub(super) struct Route {
    pub rpc: Rpc,
    pub call: MethodDescriptor,
    pub method: Method,
    /// The path in OpenAPI's notation, such as `/v1/tenants/{tenant}`.
    pub path: String,
    /// The path's parameters come first, in path order.
    pub parameters: Vec<Parameter>,
    pub is_public: bool,
    pub is_download: bool,
    /// Whether the body's keys become the `update_mask`.
    pub has_mask: bool,
}

/// One value that a request may carry.
pub(super) struct Parameter {
    pub name: String,
    pub place: Place,
    /// If `field` is in a nested message, these are the fields that lead to that message, outermost first.
    pub parents: Vec<FieldDescriptor>,
    pub field: FieldDescriptor,
    /// Whether the request's body must include this parameter.
    pub is_required: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Path,
    Query,
    Header,
    Body,
}

/// Why a request has no route.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoRoute {
    Path,
    /// The path exists, but allows only these methods.
    Method(Vec<Method>),
}

/// Returns the route of a request and the values of the path's variables. The values are still percent-encoded.
pub(super) fn find<'a>(method: &Method, path: &'a str) -> Result<(&'static Route, Vec<&'a str>), NoRoute> {
    let segments: Vec<&str> = path.split('/').collect();
    let matching = || {
        let routes = ROUTES.iter();
        routes.filter_map(|route| Some((route, route.variables_in(&segments)?)))
    };
    let allowed = matching().filter(|(route, _)| route.method == method);
    // A literal segment wins over a variable.
    if let Some(found) = allowed.min_by_key(|(_, values)| values.len()) {
        return Ok(found);
    }
    let methods: Vec<Method> = matching().map(|(route, _)| route.method.clone()).collect();
    Err(match methods.is_empty() {
        true => NoRoute::Path,
        false => NoRoute::Method(methods),
    })
}

impl Route {
    pub(super) fn parse(rpc: Rpc, row: &str) -> Result<Route, String> {
        let mut words = row.split(' ');
        let method = words.next().and_then(|word| word.parse::<Method>().ok());
        let (method, path) = method.zip(words.next()).ok_or("a row is METHOD PATH")?;
        let option = words.next().unwrap_or_default();
        let mask = option.strip_prefix("mask=");
        let required = option.strip_prefix("required=");
        if mask.is_none() && required.is_none() && !["", "public", "download"].contains(&option) {
            return Err(format!("{option} is not an option"));
        }
        let call = descriptor(rpc).ok_or("the call has no descriptor")?;
        if call.is_client_streaming() {
            return Err("a call that streams from the client cannot have a route".to_owned());
        }
        let mut route = Route {
            rpc,
            call,
            method,
            path: String::new(),
            parameters: Vec::new(),
            is_public: option == "public",
            is_download: option == "download",
            has_mask: mask.is_some(),
        };
        route.add_path(path)?;
        if let Some(mask) = mask {
            route.add_resource(mask)?;
        }
        route.add_other_fields()?;
        for name in required.into_iter().flat_map(|names| names.split(',')) {
            let mut parameters = route.parameters.iter_mut();
            let found = parameters.find(|known| known.place == Place::Body && known.name == name);
            found.ok_or_else(|| format!("the body has no field {name}"))?.is_required = true;
        }
        Ok(route)
    }

    fn add_path(&mut self, path: &str) -> Result<(), String> {
        for segment in path.split('/').skip(1) {
            let Some(variable) = segment.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) else {
                self.path += &format!("/{segment}");
                continue;
            };
            let (name, target) = variable.split_once('=').unwrap_or((variable, variable));
            self.path += &format!("/{{{name}}}");
            self.add(name, Place::Path, target)?;
        }
        Ok(())
    }

    /// Adds the parameters for a row's `mask=` option. The body then carries fields of the resource that the path
    /// names, such as a tenant's `labels`.
    fn add_resource(&mut self, mask: &str) -> Result<(), String> {
        let resource = self.parameters.first().and_then(|first| first.parents.first());
        let resource = resource.ok_or("with a mask, the path must name a field of the resource")?;
        let resource = resource.name().to_owned();
        for name in mask.split(',').chain(["etag"]) {
            self.add(name, Place::Body, &format!("{resource}.{name}"))?;
        }
        self.add(IF_MATCH, Place::Header, &format!("{resource}.etag"))
    }

    fn add_other_fields(&mut self) -> Result<(), String> {
        let has_body = !self.has_mask && self.method != Method::GET && self.method != Method::DELETE;
        let input = self.call.input();
        for field in input.fields() {
            let is_taken = |known: &Parameter| known.parents.first().unwrap_or(&known.field) == &field;
            if self.parameters.iter().any(is_taken) || (self.has_mask && field.name() == "update_mask") {
                continue;
            }
            let name = names::of(field.full_name());
            if field.name() == "request_id" {
                self.add(IDEMPOTENCY_KEY, Place::Header, field.name())?;
                continue;
            }
            if has_body {
                self.add(name, Place::Body, field.name())?;
            }
            if !has_body || field.name() == "validate_only" {
                self.add_to_query(name, field.name(), &field)?;
            }
            if field.name() == "etag" {
                self.add(IF_MATCH, Place::Header, field.name())?;
            }
        }
        Ok(())
    }

    /// Adds a query parameter for a field. If the field is a nested message, each inner field becomes a parameter with
    /// a dotted name, such as `claim.key`.
    fn add_to_query(&mut self, name: &str, target: &str, field: &FieldDescriptor) -> Result<(), String> {
        let Kind::Message(message) = field.kind() else {
            return self.add(name, Place::Query, target);
        };
        if field.is_map() || is_well_known(&message) || message.fields().len() == 0 {
            return self.add(name, Place::Query, target);
        }
        if field.is_list() || target.matches('.').count() > 3 {
            return Err(format!("{target} does not fit in a query; use POST"));
        }
        for inner in message.fields().filter(names::is_offered) {
            let name = format!("{name}.{}", names::of(inner.full_name()));
            self.add_to_query(&name, &format!("{target}.{}", inner.name()), &inner)?;
        }
        Ok(())
    }

    /// Adds a parameter that fills the field `target`, which is a dotted path of proto field names.
    fn add(&mut self, name: &str, place: Place, target: &str) -> Result<(), String> {
        let missing = || format!("the request has no field {target}");
        let mut parents = Vec::new();
        let mut message = Some(self.call.input());
        for step in target.split('.') {
            let field = message.and_then(|message| message.get_field_by_name(step));
            let field = field.ok_or_else(missing)?;
            message = field.kind().as_message().cloned();
            parents.push(field);
        }
        let field = parents.pop().ok_or_else(missing)?;
        self.parameters.push(Parameter { name: name.to_owned(), place, parents, field, is_required: false });
        Ok(())
    }

    fn variables_in<'a>(&self, segments: &[&'a str]) -> Option<Vec<&'a str>> {
        let mut values = Vec::new();
        let mut expected = self.path.as_bytes().split(|byte| *byte == b'/');
        for segment in segments {
            match expected.next()? {
                [b'{', ..] if !segment.is_empty() => values.push(*segment),
                literal if literal == segment.as_bytes() => {}
                _ => return None,
            }
        }
        expected.next().is_none().then_some(values)
    }

    pub(super) fn parameters_in(&self, place: Place) -> impl Iterator<Item = &Parameter> {
        self.parameters.iter().filter(move |known| known.place == place)
    }

    /// Whether the call starts or changes an operation that keeps running after the response is sent.
    pub(super) fn starts_operation(&self) -> bool {
        let field = self.call.output().get_field_by_name("operation");
        let is_operation = |message: &MessageDescriptor| message.name() == "Operation";
        self.method != Method::GET
            && field.is_some_and(|field| field.kind().as_message().is_some_and(is_operation))
    }

    /// Translates a proto field path from an error into its REST name: `turn.priority` becomes `scheduling.priority`.
    pub(super) fn rest_name(&self, proto_path: &str) -> String {
        let found = self.parameters.iter().find_map(|parameter| {
            let rest = proto_path.strip_prefix(&parameter.target())?;
            (rest.is_empty() || rest.starts_with(['.', '['])).then_some((parameter, rest))
        });
        let Some((parameter, rest)) = found else {
            return proto_path.to_owned();
        };
        let mut steps = rest.split('.');
        let mut name = format!("{}{}", parameter.name, steps.next().unwrap_or_default());
        let mut message = parameter.field.kind().as_message().cloned();
        for step in steps {
            let (word, index) = step.split_at(step.find('[').unwrap_or(step.len()));
            let field = message.and_then(|message| message.get_field_by_name(word));
            let word = field.as_ref().map_or(word, |field| names::of(field.full_name()));
            name += &format!(".{word}{index}");
            message = field.and_then(|field| field.kind().as_message().cloned());
        }
        name
    }
}

impl Parameter {
    /// Whether the parameter is a required duration. A client may send null for such a duration to turn the setting
    /// off.
    pub(super) fn is_nullable(&self) -> bool {
        self.is_required
            && self.field.kind().as_message().is_some_and(|message| message.full_name() == DURATION)
    }

    /// The field that this parameter fills, as a dotted path of proto field names.
    pub(super) fn target(&self) -> String {
        let steps = self.parents.iter().chain([&self.field]);
        steps.map(FieldDescriptor::name).collect::<Vec<_>>().join(".")
    }
}

fn descriptor(rpc: Rpc) -> Option<MethodDescriptor> {
    let (service, method) = rpc.path().strip_prefix('/')?.split_once('/')?;
    let service = POOL.get_service_by_name(service)?;
    service.methods().find(|known| known.name() == method)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_has_a_route_or_is_internal() {
        let has_route = |rpc: &Rpc| table::ROUTES.iter().any(|(known, _)| known == rpc);
        let wrong = Rpc::ALL.iter().filter(|rpc| has_route(rpc) == table::INTERNAL.contains(rpc));
        let wrong: Vec<_> = wrong.collect();
        assert!(wrong.is_empty(), "list these calls in either ROUTES or INTERNAL in table.rs: {wrong:?}");
    }

    #[test]
    fn every_row_is_valid_and_reachable() {
        for (rpc, row) in table::ROUTES {
            let route = Route::parse(*rpc, row).unwrap_or_else(|why| panic!("{row}: {why}"));
            assert!(route.path.starts_with("/v1/"), "{row}");
            let (found, _) = find(&route.method, &route.path).unwrap();
            assert_eq!((found.rpc, &found.path), (*rpc, &route.path), "{row} is shadowed by another route");
            let is_change = route.call.input().get_field_by_name("request_id").is_some();
            assert!(
                !is_change || route.method != Method::GET,
                "{row} changes something, so it must not use GET"
            );
        }
    }

    #[test]
    fn a_put_requires_the_fields_that_it_replaces() {
        // A PUT normally requires its fields, because an omitted field would clear the stored value by accident.
        // These two calls are exempt, because they clear the value only if the caller sends `unpin` or `withdraw`.
        let exempt = [Rpc::MigrationPinTenant, Rpc::EncryptionAttestEncryption];
        for route in ROUTES.iter().filter(|route| route.method == Method::PUT) {
            let requires = route.parameters.iter().any(|known| known.is_required);
            assert_ne!(requires, exempt.contains(&route.rpc), "{}", route.path);
        }
    }

    #[test]
    fn wrong_rows_are_refused() {
        for (rpc, row, why) in [
            (Rpc::TenantGetTenant, "GET", "METHOD PATH"),
            (Rpc::TenantGetTenant, "GET /v1/x/{nothing}", "no field nothing"),
            (Rpc::TenantGetTenant, "GET /v1/x fast", "not an option"),
            (Rpc::TenantGetTenant, "GET /v1/x mask=a", "must name a field"),
            (Rpc::TenantGetTenant, "GET /v1/x required=tenant", "the body has no field"),
            (Rpc::ResolverBatchResolve, "GET /v1/x", "use POST"),
            (Rpc::AgentSession, "POST /v1/x", "streams from the client"),
        ] {
            let error = Route::parse(rpc, row).err().unwrap();
            assert!(error.contains(why), "{row}: {error}");
        }
    }

    #[test]
    fn a_request_with_the_wrong_method_gets_the_allowed_methods() {
        let missing = |method, path| find(&method, path).err().unwrap();
        for path in ["/v1/nothing", "/v1/tenants/", "/v1", "/v1/tenants/a/health/b"] {
            assert_eq!(missing(Method::GET, path), NoRoute::Path, "{path}");
        }
        let allowed = NoRoute::Method(vec![Method::GET, Method::POST]);
        assert_eq!(missing(Method::PUT, "/v1/tenants"), allowed);
    }

    #[test]
    fn errors_use_the_rest_names_of_fields() {
        let name = |method, path, field| find(&method, path).unwrap().0.rest_name(field);
        for (field, expected) in [
            ("turn.priority", "scheduling.priority"),
            ("request_id", "Idempotency-Key"),
            ("claims[2].key", "claims[2].key"),
            ("labels.a.b", "labels.a.b"),
            ("slugs", "slugs"),
        ] {
            assert_eq!(name(Method::POST, "/v1/tenants", field), expected);
        }
        assert_eq!(name(Method::PATCH, "/v1/tenants/a", "tenant.id"), "tenant");
        assert_eq!(name(Method::PATCH, "/v1/tenants/a", "tenant.labels"), "labels");
    }
}
