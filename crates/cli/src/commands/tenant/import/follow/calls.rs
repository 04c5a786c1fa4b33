//! The calls that `tenant import --follow` makes to the registry and the agent.

use futures::future::LocalBoxFuture;
use reeve_client::tunnel::Tunnel;
use reeve_client::v1;
use reeve_import::dump::Dump;
use reeve_import::follow::{Call, Caller, CallerError, Loader};

use crate::commands::tenant::create;
use crate::commands::tenant::import::Import;
use crate::failure::Failure;
use crate::output::moving::MoveProgress;
use crate::session::Session;
use crate::{transfer, wait};

impl Caller for Session {
    fn progress(&self, message: &str) {
        self.phase(message);
        self.print_note(message);
    }

    fn notice(&self, message: &str) {
        self.print_warning(message);
    }

    fn operation<'a>(&'a self, id: &'a str) -> LocalBoxFuture<'a, Option<v1::Operation>> {
        Box::pin(async move {
            let request = self.ask(v1::GetOperationRequest { operation: id.to_owned(), read: None });
            let mut operations = self.api().ok()?.operations();
            let operation = operations.get_operation(request).await.ok()?.into_inner().operation?;
            if let Some(progress) = operation.move_status.as_ref().and_then(|status| status.progress.as_ref())
            {
                let MoveProgress { phase, waiting_for, .. } = MoveProgress::from(progress);
                let waits = if waiting_for.is_empty() { "" } else { ", waits for " };
                self.phase(&format!("{}{waits}{waiting_for}", phase.replace('_', " ")));
            }
            Some(operation)
        })
    }

    fn wait<'a>(&'a self, id: &'a str) -> Call<'a, v1::Operation> {
        call(wait::without_limit(self, id))
    }

    fn cancel<'a>(&'a self, id: &'a str, reason: &'a str) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let _ = transfer::cancel(self, id, reason).await;
        })
    }

    fn dial(&self, endpoints: Vec<v1::Endpoint>) -> Call<'_, Tunnel> {
        call(async move {
            let connection = transfer::dial(&transfer::connector(self)?, endpoints).await?;
            let _ = connection.get_ref().0.set_nodelay(true);
            Ok(Tunnel::new(connection))
        })
    }
}

/// The tenant that the import creates.
pub(super) struct NewTenant<'a> {
    pub(super) import: &'a mut Import,
    pub(super) channel: &'a v1::SchemaChannel,
    pub(super) session: &'a Session,
}

impl Loader for NewTenant<'_> {
    fn read(&mut self, snapshot: String) -> Call<'_, (Dump, v1::Import)> {
        call(self.import.read(self.channel, Some(snapshot), self.session))
    }

    fn start(&self, order: v1::Import) -> Call<'_, v1::Operation> {
        call(
            async move { wait::started(create::start(&self.import.create, 0, Some(order), self.session).await?) },
        )
    }

    fn upload<'a>(&'a self, dump: Dump, operation: &'a v1::Operation) -> Call<'a, ()> {
        call(async move {
            let id = &operation.id;
            self.session.print_note(&format!("{id}  (reeve op watch {id})"));
            self.import.upload(dump, id, self.session).await
        })
    }
}

fn call<'a, T: 'a>(work: impl Future<Output = Result<T, Failure>> + 'a) -> Call<'a, T> {
    Box::pin(async move { work.await.map_err(CallerError::from) })
}
