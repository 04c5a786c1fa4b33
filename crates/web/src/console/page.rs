//! A page, and the layout around it.

use askama::Template;
use axum::response::{Html, IntoResponse, Response};
use http::StatusCode;
use reeve_proto::error::{self, Reason};
use tonic::{Code, Status};

use super::markup::{self, Emphasis, Markup, Tone, join, nothing};
use super::visit::{Address, Visit};
use super::{assets, form, format};
use crate::session::SIGN_OUT_PATH;

/// The content of a page, without the layout around it. The functions in `pages` return this type.
#[derive(Debug, Default)]
pub struct Page {
    pub title: String,
    /// A link to the parent page, such as the list of groups for a group's page.
    pub parent: Markup,
    pub subtitle: Markup,
    pub buttons: Markup,
    /// Notices and sections.
    pub body: Vec<Markup>,
    /// The interval at which the browser refreshes the page. Zero turns refreshing off. Forms use zero.
    pub refresh_ms: u32,
    pub is_narrow: bool,
    pub status: StatusCode,
}

impl Page {
    /// A page that updates itself every two seconds.
    pub fn live(title: String, body: Vec<Markup>) -> Page {
        Page { title, body, refresh_ms: 2_000, ..Page::default() }
    }

    /// An error page that shows why the requested page could not be loaded.
    pub(super) fn failed(address: &Address, status: &Status) -> Page {
        let language = address.language;
        let title = match status.code() {
            Code::NotFound => language.t("Not found"),
            Code::PermissionDenied => language.t("Not allowed"),
            Code::Aborted => language.t("This page is out of date"),
            _ => language.t("This page could not be read"),
        };
        Page { status: http_status(status), refresh_ms: 0, ..Page::live(title, vec![refusal(status)]) }
    }
}

/// Shows the registry's error message unchanged. The message may name a policy or a pending approval. Also shows the
/// error's reason code, which the user can pass to `reeve explain`.
pub fn refusal(status: &Status) -> Markup {
    let reason = match error::info(status).reason {
        Reason::Unspecified => return markup::alert(markup::text(status.message())),
        reason => error::reason_name(reason),
    };
    markup::alert(markup::lines([markup::message(status.message()), markup::code(reason)]))
}

pub(super) fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

struct MenuItem {
    href: &'static str,
    label: String,
    is_current: bool,
}

#[derive(Template)]
#[template(path = "console/layout.html")]
struct Layout {
    language: &'static str,
    assets_version: &'static str,
    cluster: String,
    menu: Vec<MenuItem>,
    pending_approvals: Markup,
    account: Markup,
    other_language: &'static str,
    other_language_name: &'static str,
    other_language_href: String,
    sign_out: Markup,
    quorum: Markup,
    refresh_ms: u32,
    width: &'static str,
    parent: Markup,
    title: String,
    subtitle: Markup,
    buttons: Markup,
    body: Markup,
    skip: String,
    menu_label: String,
    offline: String,
    pause: String,
    resume: String,
}

/// Renders a page. `visit` is `None` if no user is signed in. The page then has no menu, and reveals nothing about the
/// cluster.
pub(super) fn render(address: &Address, visit: Option<&Visit>, page: Page) -> Response {
    let language = address.language;
    let (other, other_language_name) = language.other();
    let changes = [("lang", other.tag()), ("request_id", ""), ("confirm", ""), ("step", "")];
    let mut layout = Layout {
        language: language.tag(),
        assets_version: assets::version(),
        cluster: String::new(),
        menu: Vec::new(),
        pending_approvals: nothing(),
        account: nothing(),
        other_language: other.tag(),
        other_language_name,
        other_language_href: address.parameters.href(&address.path, &changes),
        sign_out: nothing(),
        quorum: nothing(),
        refresh_ms: page.refresh_ms,
        width: if page.is_narrow { "narrow" } else { "wide" },
        parent: page.parent,
        title: page.title,
        subtitle: page.subtitle,
        buttons: page.buttons,
        body: join(page.body),
        skip: language.t("Skip to the content"),
        menu_label: language.t("Pages"),
        offline: language.t("This registry node does not answer. The page shows what it last sent."),
        pause: language.t("Pause live updates"),
        resume: language.t("Resume live updates"),
    };
    if let Some(visit) = visit {
        layout.cluster = visit.cluster.as_ref().map(|cluster| cluster.cluster.clone()).unwrap_or_default();
        layout.menu = menu(visit);
        let name = markup::strong(match visit.principal.display_name.as_str() {
            "" => format::short_name(&visit.principal.id),
            name => name,
        });
        if visit.pending_approvals > 0 {
            layout.pending_approvals = markup::badge(Tone::Warning, visit.pending_approvals.to_string());
        }
        let role = markup::muted(visit.word(visit.principal.role().as_str_name()));
        layout.account = markup::block("person", join([name, role]));
        layout.sign_out =
            form::post(SIGN_OUT_PATH, &[], form::submit(Emphasis::Plain, "", &visit.t("Sign out")));
        layout.quorum = quorum_notice(visit);
    }
    (page.status, Html(Markup::of(&layout).to_string())).into_response()
}

fn menu(visit: &Visit) -> Vec<MenuItem> {
    let first_segment = visit.address.path.split('/').nth(1).unwrap_or_default();
    let allowed = super::pages::all().into_iter().filter(|route| visit.may(route.needs));
    let items = allowed.filter_map(|route| {
        Some(MenuItem {
            href: route.path,
            label: visit.t(route.menu_label?),
            is_current: route.path.strip_prefix('/') == Some(first_segment),
        })
    });
    items.collect()
}

fn quorum_notice(visit: &Visit) -> Markup {
    if visit.has_quorum {
        return nothing();
    }
    let title = markup::strong(visit.t("The registry has no quorum."));
    let effect = visit.t("You see what this node last knew, which may be out of date. Nothing can be changed until most of the nodes are back.");
    markup::notice(Tone::Warning, join([title, markup::text(effect)]))
}
