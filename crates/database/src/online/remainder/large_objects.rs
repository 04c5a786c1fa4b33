//! Copies the large objects that were created or changed, and removes those that were deleted.

use std::collections::BTreeMap;

use sqlx::PgConnection;

use super::{Sides, differs};
use crate::error::Error;
use crate::online::apply::Applier;
use crate::online::compare::{DIFFERS, execute};

/// The maximum number of large objects per transaction. Removing an object or changing its owner holds a lock until
/// the transaction ends, and PostgreSQL's lock table is small.
const BATCH: usize = 500;
const PIECE_BYTES: i32 = 1 << 20;

const ALL: &str = "SELECT oid::bigint FROM pg_largeobject_metadata";
/// Computes a version for each large object from the `xmin` of its pages. Every write changes the version. A version
/// is quicker to compute than a hash of the contents.
const VERSIONS: &str = "SELECT m.oid::bigint, hashtextextended(concat(m.xmin, ' ', ( \
        SELECT sum(hashtextextended(concat(pageno, ' ', p.xmin), 0)) FROM pg_largeobject p WHERE loid = m.oid)), 0) \
    FROM pg_largeobject_metadata m WHERE m.oid = ANY ($1::bigint[]::oid[])";
/// Hashes each large object's contents, a megabyte at a time. Unlike a version, the hash is the same on every server.
const HASHES: &str = "SELECT m.oid::bigint, (WITH RECURSIVE piece (next, is_full, sum) AS ( \
            SELECT 0::bigint, true, ''::bytea \
            UNION ALL SELECT next + 1048576, length(data) = 1048576, sha256(sum || data) \
            FROM piece, lo_get(m.oid, next, 1048576) AS data WHERE is_full) \
        SELECT ('x' || left(encode(sum, 'hex'), 16))::bit(64)::bigint FROM piece WHERE NOT is_full) \
    FROM pg_largeobject_metadata m WHERE m.oid = ANY ($1::bigint[]::oid[])";
/// Empties an existing large object instead of replacing it, so that it keeps its privileges. The flag 131072 opens it
/// for writing.
const EMPTY: &str =
    "SELECT count(lo_truncate64(lo_open(id::oid, 131072), 0)) FROM unnest($1::bigint[]) AS id";
const REMOVE: &str =
    "SELECT count(lo_unlink(oid)) FROM pg_largeobject_metadata WHERE oid = ANY ($1::bigint[]::oid[])";

/// Large objects' versions or hashes, by OID.
type Versions = BTreeMap<i64, i64>;

pub(super) struct LargeObjects {
    /// Maps the OID of each large object on the target to the source's version of that object when the two last
    /// matched. The version is `None` if they have not been compared yet.
    of_target: BTreeMap<i64, Option<i64>>,
    /// The query for versions: [`VERSIONS`], or [`HASHES`] if the session may not read `pg_largeobject`.
    versions: &'static str,
    /// The quoted name of the group role that all of the tenant's logins belong to. `None` if the target does not
    /// allow the tenant to have large objects.
    owner: Option<String>,
    accepts_lost_rows: bool,
    left_out: usize,
}

impl LargeObjects {
    pub(super) async fn open(sides: &mut Sides, accepts_lost_rows: bool) -> Result<LargeObjects, Error> {
        let sees_pages = sqlx::query_scalar("SELECT has_table_privilege('pg_largeobject', 'SELECT')");
        let sees_pages: bool = sees_pages.fetch_one(&mut sides.source).await?;
        let owner = "SELECT quote_ident(left(current_database(), 14)) WHERE has_function_privilege('lo_create(oid)', 'EXECUTE')";
        let ids: Vec<i64> = sqlx::query_scalar(ALL).fetch_all(&mut sides.target).await?;
        Ok(LargeObjects {
            of_target: ids.into_iter().map(|id| (id, None)).collect(),
            versions: if sees_pages { VERSIONS } else { HASHES },
            owner: sqlx::query_scalar(owner).fetch_optional(&mut sides.target).await?,
            accepts_lost_rows,
            left_out: 0,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.of_target.len()
    }

    pub(super) fn unchecked(&self) -> Option<String> {
        (self.left_out > 0).then(|| format!("{} large objects, which were left out", self.left_out))
    }

    pub(super) async fn copy(&mut self, sides: &mut Sides, applier: &mut Applier) -> Result<(), Error> {
        // Read everything in one snapshot, so that each version matches the contents that are copied.
        execute(&mut sides.source, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY").await?;
        let mut ids: Vec<i64> = sqlx::query_scalar(ALL).fetch_all(&mut sides.source).await?;
        ids.sort_unstable();
        let mut removed: Vec<i64> = self.of_target.keys().copied().collect();
        removed.retain(|id| ids.binary_search(id).is_err());
        for batch in removed.chunks(BATCH) {
            sqlx::query(REMOVE).bind(batch).execute(applier.begin().await?).await?;
            applier.commit().await?;
            if !read(&mut sides.target, HASHES, batch).await?.is_empty() {
                return Err(differs());
            }
            for id in batch {
                self.of_target.remove(id);
            }
            sides.progress.keep_alive();
        }

        match self.owner.clone() {
            Some(owner) => {
                for batch in ids.chunks(BATCH) {
                    self.copy_changed(sides, applier, batch, &owner).await?;
                    sides.progress.keep_alive();
                }
            }
            None if ids.is_empty() || self.accepts_lost_rows => self.left_out = ids.len(),
            None => {
                let why = "the tenant's channel does not allow them; push the channel with --large-objects, and start again";
                return Err(Error::permanent(DIFFERS, why));
            }
        }
        execute(&mut sides.source, "COMMIT").await
    }

    async fn copy_changed(
        &mut self,
        sides: &mut Sides,
        applier: &mut Applier,
        batch: &[i64],
        owner: &str,
    ) -> Result<(), Error> {
        let mut versions = read(&mut sides.source, self.versions, batch).await?;
        versions.retain(|id, version| self.of_target.get(id) != Some(&Some(*version)));
        if versions.is_empty() {
            return Ok(());
        }
        let ids: Vec<i64> = versions.keys().copied().collect();
        let (mut wanted, found) =
            tokio::try_join!(read(&mut sides.source, HASHES, &ids), read(&mut sides.target, HASHES, &ids))?;
        wanted.retain(|id, hash| found.get(id) != Some(&*hash));
        let changed: Vec<i64> = wanted.keys().copied().collect();
        if !changed.is_empty() {
            let (existing, new): (Vec<i64>, Vec<i64>) =
                changed.iter().partition(|id| found.contains_key(*id));
            let session = applier.begin().await?;
            sqlx::query(EMPTY).bind(existing).execute(&mut *session).await?;
            let mut create = String::from("SELECT");
            for id in new {
                create += &format!(
                    "; SELECT lo_create({id}::bigint::oid); ALTER LARGE OBJECT {id} OWNER TO {owner}"
                );
            }
            execute(session, create).await?;
            for id in changed.iter().copied() {
                transfer(sides, session, id).await?;
            }
            applier.commit().await?;
            if read(&mut sides.target, HASHES, &changed).await? != wanted {
                return Err(differs());
            }
        }
        for (id, version) in versions {
            self.of_target.insert(id, Some(version));
        }
        Ok(())
    }
}

async fn read(session: &mut PgConnection, query: &'static str, ids: &[i64]) -> Result<Versions, Error> {
    let rows: Vec<(i64, i64)> = sqlx::query_as(query).bind(ids).fetch_all(session).await?;
    Ok(rows.into_iter().collect())
}

async fn transfer(sides: &mut Sides, session: &mut PgConnection, id: i64) -> Result<(), Error> {
    let mut offset = 0_i64;
    loop {
        let get = sqlx::query_scalar("SELECT lo_get($1::bigint::oid, $2, $3)");
        let get = get.bind(id).bind(offset).bind(PIECE_BYTES);
        let piece: Vec<u8> = get.fetch_one(&mut sides.source).await?;
        let put = sqlx::query("SELECT lo_put($1::bigint::oid, $2, $3)");
        put.bind(id).bind(offset).bind(&piece).execute(&mut *session).await?;
        sides.progress.keep_alive();
        if piece.len() < PIECE_BYTES as usize {
            return Ok(());
        }
        offset += i64::from(PIECE_BYTES);
    }
}
