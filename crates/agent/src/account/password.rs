//! Reads the account's password from a file, an environment variable or Vault. Errors never quote the password.

use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::Duration;

use reeve_database::Error;
use reeve_proto::backoff;
use tokio::sync::Mutex;
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::config::{ExternalSettings, VaultSecret};

const NO_PASSWORD: &str = "NO_PASSWORD";
const BYTES_MAX: usize = 4096;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

type Answer = Result<Zeroizing<String>, String>;

static LAST_READ: Mutex<Option<VaultRead>> = Mutex::const_new(None);

/// Vault's last answer, which is cached until `pause` has passed.
struct VaultRead {
    secret: VaultSecret,
    answer: Answer,
    at: Instant,
    pause: Duration,
}

/// Reads the current password from its source. Frequent calls are fine, because Vault's answer is cached. While the
/// answer stays the same, the pause between requests to Vault grows from 1 s to 30 s.
pub async fn password(settings: &ExternalSettings) -> Result<Zeroizing<String>, Error> {
    let (source, answer) = match (&settings.password_file, &settings.password_env) {
        (Some(path), _) => (format!("the file {}", path.display()), from_file(path)),
        // Do not show the variable's name. The operator may have put the password itself in `external.password_env`
        // by mistake.
        (None, Some(name)) => ("the variable in external.password_env".to_owned(), from_env(name)),
        (None, None) => {
            let secret = &settings.vault;
            let answer = paced(&mut *LAST_READ.lock().await, secret, from_vault(secret)).await;
            (format!("Vault at {}", secret.address), answer)
        }
    };
    answer.map_err(|why| {
        let message = format!("cannot read the account's password from {source}: {why}");
        Error::retry(NO_PASSWORD, message)
    })
}

fn from_file(path: &Path) -> Answer {
    let mut bytes = Zeroizing::new(Vec::with_capacity(BYTES_MAX + 1));
    let read = File::open(path).and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| {
        format!("{error}; it must be on the agent's machine, and readable by the agent's user")
    })?;
    parse(&bytes)
}

fn from_env(name: &str) -> Answer {
    let value = std::env::var_os(name).ok_or("it is not set in the agent's environment")?;
    parse(&Zeroizing::new(value.into_vec()))
}

async fn from_vault(secret: &VaultSecret) -> Answer {
    let value = reeve_keys::provider::read_secret(&secret.provider(), &secret.field).await?;
    parse(value.as_bytes())
}

async fn paced(
    last: &mut Option<VaultRead>,
    secret: &VaultSecret,
    read: impl Future<Output = Answer>,
) -> Answer {
    let recent = last.as_ref().filter(|last| last.secret == *secret && last.at.elapsed() < PAUSE_MAX * 2);
    if let Some(recent) = recent.filter(|recent| recent.at.elapsed() < recent.pause) {
        return recent.answer.clone();
    }
    let answer = read.await;
    let unchanged = recent.filter(|recent| recent.answer == answer);
    let pause = unchanged.map_or(PAUSE_MIN, |recent| backoff::pause(recent.pause, PAUSE_MAX, 1));
    *last = Some(VaultRead { secret: secret.clone(), answer: answer.clone(), at: Instant::now(), pause });
    answer
}

/// Decodes the password, and removes the byte order mark, line ends and blank lines that editors and shells add.
/// Spaces are kept, since a password may begin or end with a space.
fn parse(bytes: &[u8]) -> Answer {
    if bytes.len() > BYTES_MAX {
        return Err(format!("it has more than {BYTES_MAX} bytes"));
    }
    let text = match bytes.strip_prefix(b"\xff\xfe") {
        // Windows PowerShell's `>` writes UTF-16.
        Some(rest) => {
            let (pairs, _) = rest.as_chunks::<2>();
            let units = pairs.iter().map(|pair| u16::from_le_bytes(*pair));
            char::decode_utf16(units).collect::<Result<String, _>>().ok()
        }
        None => str::from_utf8(bytes).ok().map(str::to_owned),
    };
    let text = Zeroizing::new(text.ok_or("it is not UTF-8 text")?);
    let lines = text.trim_start_matches('\u{feff}').split(['\r', '\n']);
    let mut lines = lines.filter(|line| !line.trim().is_empty());
    match (lines.next(), lines.next()) {
        (None, _) => Err("it is empty".to_owned()),
        (Some(line), None) if !line.contains('\0') => Ok(Zeroizing::new(line.to_owned())),
        _ => Err("it must hold only the password, on one line".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_and_a_bom_are_not_part_of_the_password() {
        let utf16 = "\u{feff} mật khẩu \r\n".encode_utf16();
        let forms: [Vec<u8>; 4] = [
            " mật khẩu ".into(),
            " mật khẩu \n  \n\n".into(),
            "\u{feff} mật khẩu \r\n".into(),
            utf16.flat_map(u16::to_le_bytes).collect(),
        ];
        for form in forms {
            assert_eq!(parse(&form).unwrap().as_str(), " mật khẩu ");
        }
        for (bad, why) in [
            (&b"\n"[..], "empty"),
            (b"user\nhunter2\n", "one line"),
            (b"hunter2\xe9", "UTF-8"),
            (&[b'x'; BYTES_MAX + 1], "4096"),
        ] {
            let error = parse(bad).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
    }

    #[tokio::test]
    async fn vault_is_asked_less_often_while_its_answer_stays_the_same() {
        let (secret, mut last) = (VaultSecret::default(), None::<VaultRead>);
        let (sealed, new): (Answer, Answer) = (Err("sealed".into()), Ok(Zeroizing::new("new".into())));
        let mut pauses = Vec::new();
        for answer in [&sealed; 7].into_iter().chain([&new]) {
            assert_eq!(paced(&mut last, &secret, async { answer.clone() }).await, *answer);
            let early = paced(&mut last, &secret, async { Err("asked again".into()) }).await;
            assert_eq!(early, *answer);
            let read = last.as_mut().unwrap();
            pauses.push(read.pause.as_secs());
            read.at -= read.pause;
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30, 1]);
    }
}
