//! Generates tonic's clients and servers, then rewrites their unary methods to call the functions in `src/unary.rs`.
//!
//! The generated names and signatures are left unchanged, because `reeve_client::grpc` exports them. The rewrite
//! searches tonic's output as text. If a new version of tonic changes that text, the build fails here.

use prost_build::{Method, Service, ServiceGenerator};

/// The services that keep tonic's own code. They are called often, and tonic's code avoids the extra copy of each
/// message that `src/unary.rs` makes.
const UNCHANGED: [&str; 2] = ["PeerService", "ResolverService"];

pub struct Generator(Box<dyn ServiceGenerator>);

impl Generator {
    pub fn new() -> Generator {
        let tonic = tonic_prost_build::configure().codec_path("crate::codec::Protobuf");
        Generator(tonic.service_generator())
    }
}

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, to: &mut String) {
        let mut code = String::new();
        self.0.generate(service.clone(), &mut code);
        if !UNCHANGED.contains(&service.proto_name.as_str()) {
            let is_unary = |method: &&Method| !method.client_streaming && !method.server_streaming;
            for method in service.methods.iter().filter(is_unary) {
                let path = format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name);
                let name = &method.name;
                replace_block(&mut code, &format!("pub async fn {name}("), &client_body(&path));
                replace_block(&mut code, &format!("{path:?} =>"), &server_body(name));
            }
        }
        to.push_str(&code);
    }
}

fn client_body(path: &str) -> String {
    format!(
        "let request = crate::unary::encode_request(request.into_request());
        crate::unary::decode_response(crate::unary::call(&mut self.inner, {path:?}, request).await?)"
    )
}

fn server_body(method: &str) -> String {
    format!(
        "let settings = crate::unary::Settings {{
            accept_compression: self.accept_compression_encodings,
            send_compression: self.send_compression_encodings,
            max_decoding_bytes: self.max_decoding_message_size,
            max_encoding_bytes: self.max_encoding_message_size,
        }};
        let inner = self.inner.clone();
        crate::unary::serve(settings, req, crate::unary::Handler(Box::new(move |request| {{
            let inner = inner.clone();
            Box::pin(async move {{
                let response = T::{method}(&inner, crate::unary::decode_request(request)?).await?;
                Ok(crate::unary::encode_response(response))
            }})
        }})))"
    )
}

/// Replaces the contents of the first pair of braces after `head`.
fn replace_block(code: &mut String, head: &str, body: &str) {
    let block = code.find(head).and_then(|head| {
        let start = head + code[head..].find('{')? + 1;
        let mut depth = 1;
        let length = code[start..].find(|letter| {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            depth == 0
        })?;
        Some(start..start + length)
    });
    let block = block.unwrap_or_else(|| panic!("tonic generated no block after `{head}`"));
    code.replace_range(block, body);
}
