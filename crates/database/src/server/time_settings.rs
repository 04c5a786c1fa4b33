//! Gives a session of sqlx the time zone and the date style that psql gets with the same login.
//!
//! sqlx sends `TimeZone = UTC` and `DateStyle = 'ISO, MDY'` at every login, and has no option to leave them out. They
//! override the values of the server, the database and the role, and the session cannot see the server's. So the values
//! are read with a login of their own. Every session that runs a tenant's or a user's SQL needs them.

use std::borrow::Cow;
use std::io;
use std::time::Duration;

use reeve_pki::relay;
use sqlx::PgConnection;
use sqlx::error::{DatabaseError, ErrorKind};
use sqlx::postgres::PgConnectOptions;
use tokio::time::timeout;

use super::startup::{self, Failure, Login, field};
use super::{TIMEOUT, connect, foreign};
use crate::marks;

/// How long to wait until the first login no longer counts towards the role's connection limit.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// A login's `TimeZone` and `DateStyle`.
#[derive(Clone, Debug)]
pub struct TimeSettings {
    zone: String,
    date_style: String,
}

/// Like [`connect`], with the login's own time zone and date style.
pub async fn connect_as_psql(options: PgConnectOptions) -> sqlx::Result<PgConnection> {
    let settings = TimeSettings::read(&options).await?;
    connect(&settings.added_to(options)).await
}

impl TimeSettings {
    /// Logs in without any setting. Fails as a login by sqlx would.
    pub async fn read(options: &PgConnectOptions) -> sqlx::Result<TimeSettings> {
        let marked = marks::mark(options.clone());
        let login = Login {
            user: options.get_username(),
            database: options.get_database().unwrap_or(options.get_username()),
            application_name: marked.get_application_name().unwrap_or_default(),
            options: "",
            password: foreign::password(options),
            needs_scram: false,
        };
        let socket = foreign::open(options).await?;
        let started =
            timeout(TIMEOUT, startup::log_in(socket, &login, false)).await.map_err(io::Error::from)?;
        let mut session = started.map_err(login_error)?;
        // The values are known, so a failure to end the session does not matter.
        let _ = timeout(END_TIMEOUT, session.end()).await;
        match session.reported.remove("TimeZone").zip(session.reported.remove("DateStyle")) {
            Some((zone, date_style)) => Ok(TimeSettings { zone, date_style }),
            None => Err(sqlx::Error::Protocol("the server reports no time zone or date style".to_owned())),
        }
    }

    /// Keeps the order in which dates are read, but prints them in the ISO style. Only that style gives each instant a
    /// text of its own.
    pub(crate) fn with_iso_output(self) -> TimeSettings {
        let order = self.date_style.rsplit(' ').next().unwrap_or_default();
        TimeSettings { date_style: format!("ISO, {order}"), zone: self.zone }
    }

    /// The options for one login with these values. They are the session's defaults, so they survive `RESET ALL`. Do
    /// not change the `application_name` afterwards.
    pub fn added_to(&self, options: PgConnectOptions) -> PgConnectOptions {
        // sqlx's two parameters override those in `options`, and only a later parameter overrides them in turn. The
        // startup message separates names and values with NUL bytes, and sqlx writes the application's name later.
        let options = marks::mark(options);
        let name = options.get_application_name().unwrap_or_default();
        let parameters = format!("{name}\0TimeZone\0{}\0DateStyle\0{}", self.zone, self.date_style);
        options.application_name(&parameters).extra_float_digits(None)
    }
}

fn login_error(failure: Failure) -> sqlx::Error {
    match failure {
        Failure::Io(error) => error.into(),
        Failure::Method => {
            sqlx::Error::Protocol("the server asks for an unsupported authentication".to_owned())
        }
        // The relay sent this report, because it cannot reach the server.
        Failure::Refused(fields) if field(&fields, b'R') == relay::ROUTINE => {
            io::Error::other(field(&fields, b'M')).into()
        }
        Failure::Refused(fields) => {
            Refusal { code: field(&fields, b'C'), message: field(&fields, b'M') }.into()
        }
    }
}

/// The server's refusal of a login. sqlx cannot build its own type of error from outside.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refusal {
    code: String,
    message: String,
}

impl DatabaseError for Refusal {
    fn message(&self) -> &str {
        &self.message
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        Some(Cow::Borrowed(self.code.as_str()))
    }

    fn as_error(&self) -> &(dyn std::error::Error + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn std::error::Error + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn std::error::Error + Send + Sync + 'static> {
        self
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }
}
