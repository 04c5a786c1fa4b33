//! The REST API, its OpenAPI document, and the web console.

pub mod gateway;

pub use gateway::{Credential, Gateway, GatewayChannel, WebCaller};
