//! A child process that prints one JSON object per line.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// How long a test waits for the program to print a line or to exit. If the program exits too early, the test fails at
/// once, without waiting this long.
const TIMEOUT: Duration = Duration::from_secs(60);
/// An error message shows this many lines from the end of the program's output.
const LINES_SHOWN: usize = 12;

/// A child process, which is killed when this value is dropped.
pub struct Program {
    child: Child,
    input: Option<ChildStdin>,
    lines: UnboundedReceiver<Result<Value>>,
    output: Vec<Value>,
}

impl Program {
    pub fn start(mut command: Command) -> Result<Program> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("{command:?}"))?;
        let output = child.stdout.take().context("no output")?;
        let (send, lines) = unbounded_channel();
        // Read continuously, so that the program never blocks on a full pipe.
        tokio::spawn(async move {
            let mut output = BufReader::new(output).lines();
            while let Ok(Some(line)) = output.next_line().await {
                let read =
                    serde_json::from_str(&line).with_context(|| format!("the program printed {line:?}"));
                if send.send(read).is_err() {
                    return;
                }
            }
        });
        Ok(Program { input: child.stdin.take(), child, lines, output: Vec::new() })
    }

    /// The lines that the program has printed so far.
    pub fn output(&mut self) -> Result<&[Value]> {
        while let Ok(line) = self.lines.try_recv() {
            self.output.push(line?);
        }
        Ok(&self.output)
    }

    /// Calls `answer` with the program's output so far, and again after each new line, until `answer` returns `Some`.
    pub async fn until<T>(&mut self, what: &str, answer: impl Fn(&[Value]) -> Option<T>) -> Result<T> {
        let end = Instant::now() + TIMEOUT;
        loop {
            if let Some(found) = answer(self.output()?) {
                return Ok(found);
            }
            match tokio::time::timeout_at(end.into(), self.lines.recv()).await {
                Ok(Some(line)) => self.output.push(line?),
                Ok(None) => {
                    bail!(
                        "the program exited while the test waited for {what}; output:{}",
                        self.output_tail()
                    )
                }
                Err(_) => bail!("waited {TIMEOUT:?} for {what}; last output:{}", self.output_tail()),
            }
        }
    }

    /// Closes the program's stdin, waits for a successful exit, and returns all of the output.
    pub async fn leave(mut self) -> Result<Vec<Value>> {
        drop(self.input.take());
        let reading = async {
            while let Some(line) = self.lines.recv().await {
                self.output.push(line?);
            }
            anyhow::Ok(self.child.wait().await?)
        };
        let ended = tokio::time::timeout(TIMEOUT, reading).await;
        let status = ended.with_context(|| format!("the program did not exit in {TIMEOUT:?}"))??;
        ensure!(status.success(), "the program ended with {status}:{}", self.output_tail());
        Ok(self.output)
    }

    fn output_tail(&self) -> String {
        let from = self.output.len().saturating_sub(LINES_SHOWN);
        self.output[from..].iter().map(|line| format!("\n  {line}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn shell(script: &str) -> Program {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        Program::start(command).unwrap()
    }

    #[tokio::test]
    async fn output_is_collected_and_the_program_exits_when_its_input_ends() {
        let mut program = shell(r#"echo '{"event":"here"}'; cat; echo '{"event":"left"}'"#);
        let count = program.until("a line", |output| Some(output.len()).filter(|count| *count > 0));
        assert_eq!(count.await.unwrap(), 1);
        let output = program.leave().await.unwrap();
        assert_eq!(output, [json!({"event": "here"}), json!({"event": "left"})]);
    }

    #[tokio::test]
    async fn early_exit_and_invalid_output_are_errors() {
        let never = |_: &[Value]| None::<()>;
        let message = shell(r#"echo '{"a":1}'"#).until("rain", never).await.unwrap_err().to_string();
        assert!(message.contains("rain") && message.contains(r#"{"a":1}"#), "{message}");
        assert!(shell("echo babble").until("rain", never).await.is_err());
        assert!(shell("exit 3").leave().await.is_err());
    }
}
