//! Gives a session of sqlx the time zone and the date style that psql gets with the same login.
//!
//! sqlx sends `TimeZone = UTC` and `DateStyle = 'ISO, MDY'` at every login, and has no option to leave them out. They
//! override the values of the server, the database and the role, and the session cannot see the server's. So the values
//! are read with a login of their own. Every session that runs a tenant's or a user's SQL needs them.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_pki::relay;
use sqlx::PgConnection;
use sqlx::error::{DatabaseError, ErrorKind};
use sqlx::postgres::PgConnectOptions;
use tokio::time::timeout;

use super::startup::{self, Failure, Login, field};
use super::{Server, TIMEOUT, connect, foreign};
use crate::error::Error;
use crate::marks;

/// How long to wait until the first login no longer counts towards the role's connection limit.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// What decides the values of the role `$2` in the database `$1`: a text that is the same for logins with the same
/// settings, and when the server last read its files. Then the server's time.
const SOURCES: &str = "SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), ARRAY( \
        SELECT concat_ws(' ', s.setdatabase = 0, s.setrole = 0, one) FROM pg_db_role_setting s, unnest(s.setconfig) AS one \
        WHERE s.setdatabase = ANY (ARRAY[0, (SELECT oid FROM pg_database WHERE datname = $1::name)]) \
        AND s.setrole = ANY (ARRAY[0, (SELECT oid FROM pg_roles WHERE rolname = $2::name)]) \
        AND lower(split_part(one, '=', 1)) IN ('timezone', 'datestyle', 'standard_conforming_strings') ORDER BY 1)), \
    extract(epoch FROM pg_conf_load_time())::float8, extract(epoch FROM clock_timestamp())::float8";
/// This limit matters only if the server's clock is set back, which could hide a reload.
const CACHED_SECONDS: f64 = 60.0;

/// The values that logins have read, so that a rollout needs no second login for each tenant. The key is the text of
/// [`SOURCES`], and each entry has the server's time from before its login.
#[derive(Clone, Default)]
pub(super) struct Cache(Arc<Mutex<HashMap<String, (f64, TimeSettings)>>>);

impl Server {
    /// Like [`TimeSettings::read`] for a login on this server, but usually without logging in.
    pub(super) async fn time_settings(&self, options: &PgConnectOptions) -> Result<TimeSettings, Error> {
        let (key, loaded, now) = sources(self, options).await?;
        let cached = self.time_settings.0.lock().get(&key).cloned();
        if let Some((_, settings)) =
            cached.filter(|(at, _)| loaded < *at && (0.0..CACHED_SECONDS).contains(&(now - *at)))
        {
            return Ok(settings);
        }
        let settings = TimeSettings::read(options).await.map_err(Error::of_login)?;
        // A value that was set on this database meanwhile must not reach the others.
        if sources(self, options).await?.0 == key {
            let mut cache = self.time_settings.0.lock();
            cache.retain(|_, (at, _)| now - *at < CACHED_SECONDS);
            cache.insert(key, (now, settings.clone()));
        }
        Ok(settings)
    }
}

async fn sources(server: &Server, options: &PgConnectOptions) -> Result<(String, f64, f64), Error> {
    let query = sqlx::query_as(SOURCES).bind(options.get_database().unwrap_or_default());
    Ok(query.bind(options.get_username()).fetch_one(server).await?)
}

/// A login's `TimeZone` and `DateStyle`.
#[derive(Clone, Debug)]
pub struct TimeSettings {
    zone: String,
    date_style: String,
    /// Its `standard_conforming_strings`, which a migration's session overrides too.
    pub(super) standard_strings: String,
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
        let standard_strings =
            session.reported.remove("standard_conforming_strings").unwrap_or_else(|| "on".to_owned());
        match session.reported.remove("TimeZone").zip(session.reported.remove("DateStyle")) {
            Some((zone, date_style)) => Ok(TimeSettings { zone, date_style, standard_strings }),
            None => Err(sqlx::Error::Protocol("the server reports no time zone or date style".to_owned())),
        }
    }

    /// Keeps the order in which dates are read, but prints them in the ISO style. Only that style gives each instant a
    /// text of its own.
    pub(crate) fn with_iso_output(self) -> TimeSettings {
        let order = self.date_style.rsplit(' ').next().unwrap_or_default();
        TimeSettings { date_style: format!("ISO, {order}"), ..self }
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
