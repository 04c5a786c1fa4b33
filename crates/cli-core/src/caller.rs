//! What a library needs from the program that calls it.

use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_proto::review::Consequence;
use tonic::Request;

use crate::context_file::Context;
use crate::failure::Failure;

/// Gives a library its identity and time limits, and takes the library's messages for the user.
pub trait Caller {
    /// The registry client, with the caller's identity.
    fn api(&self) -> Result<&Api, Failure>;

    /// The nodes and the identity files that [`Caller::api`] uses.
    fn selected_context(&self) -> Result<Context, Failure>;

    /// A request without a message. It has the timeout and the metadata that each call needs.
    fn empty_request(&self) -> Request<()>;

    /// The time limit that the user has chosen, if any.
    fn timeout(&self) -> Option<Duration>;

    /// How long to wait for an operation or a service.
    fn wait_timeout(&self) -> Duration;

    /// Fails unless the user accepts these consequences.
    fn confirm(&self, found: &[Consequence]) -> Result<(), Failure>;

    /// Reports progress.
    fn info(&self, message: &str);

    /// Reports a problem that does not end the work.
    fn warn(&self, message: &str);
}

impl dyn Caller + '_ {
    /// Wraps a message in a request.
    pub fn ask<T>(&self, message: T) -> Request<T> {
        self.empty_request().map(|()| message)
    }
}
