//! Splits State into pieces that are written and read independently, and reassembles it.
//!
//! ```text
//! State ─► Rest, Tenants*, Claims*, Heads*, Answers*, Chunk*, Backups* ─► StateAssembler ─► the same State
//! ```
//! The large maps are written as rows, without field names. Everything else is in `Rest`, with field names. The layout
//! of a row is part of the storage format, and golden files test it. Adding a column requires a new cluster version.

mod row;

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::packed::{NameInterner, fill};
use crate::audit::Head;
use crate::backup::Catalog;
use crate::ids::TenantId;
use crate::machine::request::{AnswerRow, Requests, RequestsBuilder};
use crate::machine::state::State;
use crate::schema::{ChunkHash, StoredChunk};
use crate::tenant::Tenant;
use crate::values::Claim;
use row::HeadRow;
pub(crate) use row::TenantRow;

/// The maximum number of rows in a piece. This limit keeps a piece small enough to stay in the CPU cache while it is
/// decrypted and then parsed.
const ROWS_MAX: usize = 64;

/// A part of a State. Its content is private to this module.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct Piece<'a>(#[serde(borrow)] Part<'a>);

#[derive(Serialize, Deserialize)]
enum Part<'a> {
    /// Everything that is not written as rows.
    Rest(Box<State>),
    Tenants(#[serde(borrow)] Vec<TenantRow<'a>>),
    Claims(Vec<(Cow<'a, Claim>, Cow<'a, TenantId>)>),
    Heads(#[serde(borrow)] Vec<HeadRow<'a>>),
    /// The saved results of one principal's requests.
    Answers(&'a str, Vec<AnswerRow<'a>>),
    /// One chunk of a schema file.
    Chunk(ChunkHash, StoredChunk),
    /// One tenant's backups.
    Backups(TenantId, Arc<Catalog>),
    /// The last piece. If it is missing, the input was truncated.
    End,
}

/// The error for pieces that do not form a valid State.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its pieces do not form a valid state: {0}")]
pub struct InvalidPieces(pub(crate) &'static str);

/// The pieces of a State, in the order in which they must be reassembled.
pub fn of(state: &State) -> impl Iterator<Item = Piece<'_>> {
    let rest = State {
        tenants: Default::default(),
        claims: Default::default(),
        heads: Default::default(),
        requests: Requests::default(),
        schema_chunks: Default::default(),
        backups: Default::default(),
        ..state.clone()
    };
    let tenants = state.tenants.values().map(|tenant| TenantRow::of(tenant));
    let claims = state.claims.iter();
    let claims = claims.map(|(claim, id)| (Cow::Borrowed(claim), Cow::Borrowed(id)));
    let heads = state.heads.iter().map(|(shard, head)| HeadRow::of(shard, head));
    let answers = state
        .requests
        .by_principal()
        .flat_map(|(principal, rows)| in_lots(rows).map(move |rows| Part::Answers(principal, rows)));
    let chunks = state.schema_chunks.iter();
    let backups = state.backups.iter();
    std::iter::once(Part::Rest(Box::new(rest)))
        .chain(in_lots(tenants).map(Part::Tenants))
        .chain(in_lots(claims).map(Part::Claims))
        .chain(in_lots(heads).map(Part::Heads))
        .chain(answers)
        .chain(chunks.map(|(hash, stored)| Part::Chunk(*hash, stored.clone())))
        .chain(backups.map(|(id, catalog)| Part::Backups(id.clone(), catalog.clone())))
        .chain([Part::End])
        .map(Piece)
}

fn in_lots<T>(mut rows: impl Iterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let lot: Vec<T> = rows.by_ref().take(ROWS_MAX).collect();
        (!lot.is_empty()).then_some(lot)
    })
}

/// Reassembles a State from its pieces.
#[derive(Default)]
pub struct StateAssembler {
    rest: Option<Box<State>>,
    names: NameInterner,
    tenants: Vec<(TenantId, Arc<Tenant>)>,
    claims: Vec<(Claim, TenantId)>,
    heads: Vec<(Arc<str>, Head)>,
    answers: RequestsBuilder,
    chunks: Vec<(ChunkHash, StoredChunk)>,
    backups: Vec<(TenantId, Arc<Catalog>)>,
}

impl StateAssembler {
    /// Takes the next piece. Returns the State if that piece was the last.
    pub fn take(&mut self, Piece(part): Piece<'_>) -> Result<Option<State>, InvalidPieces> {
        match part {
            Part::Rest(rest) if self.rest.is_none() => self.rest = Some(rest),
            Part::Rest(_) => return Err(InvalidPieces("the first piece occurs twice")),
            Part::Tenants(rows) => {
                for row in rows {
                    let mut tenant = row.into_tenant()?;
                    self.names.share(&mut tenant);
                    self.tenants.push((tenant.id.clone(), Arc::new(tenant)));
                }
            }
            Part::Claims(rows) => {
                let owned =
                    |(claim, id): (Cow<'_, Claim>, Cow<'_, TenantId>)| (claim.into_owned(), id.into_owned());
                self.claims.extend(rows.into_iter().map(owned));
            }
            Part::Heads(rows) => self.heads.extend(rows.into_iter().map(HeadRow::into_head)),
            Part::Answers(principal, rows) => self.answers.take(principal, rows),
            Part::Chunk(hash, stored) if stored.chunk.hash() == hash => self.chunks.push((hash, stored)),
            Part::Chunk(..) => return Err(InvalidPieces("a schema chunk does not match its hash")),
            Part::Backups(id, catalog) => self.backups.push((id, catalog)),
            Part::End => return std::mem::take(self).end().map(Some),
        }
        Ok(None)
    }

    fn end(self) -> Result<State, InvalidPieces> {
        let rest = self.rest.ok_or(InvalidPieces("the first piece is missing"))?;
        let rows = [self.tenants.len(), self.claims.len(), self.heads.len()];
        let state = State {
            tenants: fill(self.tenants),
            claims: fill(self.claims),
            heads: fill(self.heads),
            requests: self.answers.end()?,
            schema_chunks: self.chunks.into_iter().collect(),
            backups: fill(self.backups),
            ..*rest
        };
        match rows == [state.tenants.len(), state.claims.len(), state.heads.len()] {
            true => Ok(state),
            false => Err(InvalidPieces("a row occurs twice")),
        }
    }
}
