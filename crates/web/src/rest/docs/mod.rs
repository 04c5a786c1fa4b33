//! Generates the OpenAPI document and the Postman collection from the routes and the protos' comments.

mod example;
mod openapi;
mod postman;
mod schemas;
mod text;

pub use openapi::openapi;
pub use postman::postman_collection;
