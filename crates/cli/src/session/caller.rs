//! Lets the installer and the pool use a session's connection and output.

use std::time::Duration;

use reeve_cli_core::Caller;
use reeve_client::grpc::Api;
use reeve_proto::review::Consequence;
use tonic::Request;

use super::Session;
use crate::context_file::Context;
use crate::failure::Failure;

impl Caller for Session {
    fn api(&self) -> Result<&Api, Failure> {
        Session::api(self)
    }

    fn selected_context(&self) -> Result<Context, Failure> {
        self.meant()
    }

    fn empty_request(&self) -> Request<()> {
        self.ask(())
    }

    fn timeout(&self) -> Option<Duration> {
        self.globals.timeout
    }

    fn wait_timeout(&self) -> Duration {
        Session::wait_timeout(self)
    }

    fn confirm(&self, found: &[Consequence]) -> Result<(), Failure> {
        self.check_consequences(found, false)
    }

    fn info(&self, message: &str) {
        self.print_note(message);
    }

    fn warn(&self, message: &str) {
        self.print_warning(message);
    }
}
