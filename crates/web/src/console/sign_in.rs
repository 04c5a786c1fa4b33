//! The page for people who are not signed in.

use super::language::Language;
use super::markup::{self, Emphasis, Markup, Tone, join, nothing, paragraph, text};
use super::page::Page;
use crate::session::Notice;

pub(super) fn page(
    language: Language,
    notice: Option<Notice>,
    failure: &str,
    sso_link: Option<String>,
) -> Page {
    let mut body = vec![notice.map_or_else(nothing, |notice| explain(language, notice))];
    if !failure.is_empty() {
        body.push(markup::alert(markup::message(failure)));
    }
    if let Some(link) = sso_link {
        let button = markup::button(Emphasis::Primary, link, language.t("Sign in with single sign-on"));
        body.push(markup::section(
            language.t("With your organization's account"),
            nothing(),
            markup::block("buttons", button),
        ));
    }
    let how = paragraph(language.t("This command opens the console in your browser, signed in as you."));
    let command = markup::command(&["reeve".to_owned(), "console".to_owned()]);
    body.push(markup::section(language.t("From a terminal"), nothing(), join([how, command])));
    Page { title: language.t("Sign in"), body, is_narrow: true, ..Page::default() }
}

fn explain(language: Language, notice: Notice) -> Markup {
    let explanation = match notice {
        Notice::SignedOut => return markup::notice(Tone::Good, text(language.t("You have signed out."))),
        Notice::Ended => language.t("Your session has expired, or your access was revoked."),
        Notice::SignOutUnconfirmed => {
            language.t("This browser is signed out, but the registry did not confirm the end of the session.")
        }
        Notice::BadLink => language.t("This sign-in link was used already, or has expired."),
        Notice::SsoFailed => language.t("Single sign-on did not succeed, or none of your groups has a role."),
        Notice::SsoUnavailable => language.t("The identity provider cannot be used."),
        Notice::RateLimited => language.t("There were too many attempts. Try again in a minute."),
        Notice::Unavailable => language.t("You cannot sign in while the registry has no quorum."),
    };
    markup::notice(Tone::Warning, text(explanation))
}
