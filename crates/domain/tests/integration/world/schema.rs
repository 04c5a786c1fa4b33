//! Builds schema pushes from short descriptions.

use reeve_domain::group::ReportMember;
use reeve_domain::schema::{Chunk, File, Migration, Push, Pushed, Support, Upload};
use reeve_domain::{Answer, Applied, Command, Refusal};

use super::{World, name};

/// A file whose checksum ignores a trailing `~`, as a real one ignores line endings.
pub fn file(content: &str) -> File {
    File {
        path: format!("{}.sql", &content[..1]),
        checksum: content.trim_end_matches('~').to_owned(),
        size_bytes: content.len() as u64,
        chunks: vec![Chunk::new(content.into()).hash()],
    }
}

/// One migration for each word; its first letter is the name, and the word is the content.
pub fn migrations(words: &str) -> Vec<Migration> {
    let migration = |word: &str| Migration {
        name: word[..1].to_owned(),
        file: file(word),
        down_file: None,
        has_down: false,
    };
    words.split_whitespace().map(migration).collect()
}

pub fn upload(words: &str) -> Command {
    let chunks = words.split_whitespace().map(|word| Chunk::new(word.into()));
    Command::UploadSchemaChunks(Upload {
        chunks: chunks.collect(),
    })
}

/// A push of these versions to channel `ehr`.
pub fn push_of(versions: &str) -> Push {
    Push {
        channel: name("ehr"),
        layout: "flyway".into(),
        versions: migrations(versions),
        repeatables: Vec::new(),
        seeds: None,
        allow_out_of_order: false,
        replace: false,
    }
}

impl World {
    /// Uploads these contents, then pushes.
    pub fn push(&mut self, contents: &str, push: Push) -> Result<Pushed, Refusal> {
        self.say(upload(contents)).outcome?;
        match self.say(Command::PushSchema(push)).outcome? {
            Answer::Schema(pushed) => Ok(*pushed),
            other => panic!("a push was answered with {other:?}"),
        }
    }

    /// Reports an agent that can fetch pushed schemas and has these folders.
    pub fn report_folders(&mut self, agent: &str, folders: &[(&str, u32)]) -> Applied {
        let agent = name(agent);
        let mut facts = self.state.groups[&agent].members[0].facts.clone();
        let folders = folders.iter().map(|(channel, newest)| (name(channel), *newest));
        facts.schemas = Some(Support {
            folders: folders.collect(),
        });
        self.say(Command::ReportMember(ReportMember { agent, facts }))
    }
}
