//! Reeve's own codes for why an operation failed. docs/reference/errors.md is generated from this table.

use super::operation::Row;

/// Each row holds a code, its meaning, and what the user should do. `reeve explain list` prints the rows in this order.
pub(super) const CODES: &[Row] = &[
    (
        "PREEMPTED",
        "The operation was stopped because another operation needed the tenant's database. This can happen to \
         maintenance, and to a scheduled backup, drill or expiry.",
        "Nothing: it starts again by itself.",
    ),
    (
        "ABANDONED",
        "The operation was ended without being finished or undone. Either its group was lost, or the registry was \
         restored from a backup that was taken before the operation had ended.",
        "Check the tenant with `reeve tenant status`, and repeat the command if it is still needed.",
    ),
    (
        "COPY_DIVERGED",
        "During an online move or an import that follows its source, the copy's rows did not match the source's. \
         The copy was discarded, and the source keeps serving.",
        "The message names the table. Check the source for a corrupt index or duplicate keys, and start again. A move \
         with --offline avoids this error, because it replays no changes on the copy.",
    ),
    (
        "COPY_INCOMPLETE",
        "The copy on the target lacks the source's last changes, for example after a failover of the target. \
         Or the target could not fill one of the copy's materialized views.",
        "Start the move or the import again. If the message names a view, check that it can be refreshed on the source.",
    ),
    (
        "WAL_ARCHIVE",
        "pgBackRest could not read the group's base backups or WAL from the store.",
        "The message has pgBackRest's error. Check the store, and the alert WalArchiveStalled. `reeve \
         restore --backup` does not need the WAL archive.",
    ),
    (
        "BASE_BACKUP_DAMAGED",
        "Every base backup from which that time could be restored has a missing, changed or unreadable file.",
        "Choose a time that `reeve backup ls TENANT` shows, or restore a backup. For a lost group, add \
         --from-backups. `reeve backup base ls` lists the damaged base backups.",
    ),
    (
        "WAL_MISSING",
        "Recovery cannot reach the requested time, because a WAL segment is missing or damaged, or a base backup is missing.",
        "Choose a time that `reeve backup ls TENANT` shows, or restore a backup. For a lost group, run \
         `reeve group recover` with the --time that the error names, or with --from-backups.",
    ),
    (
        "RECOVERY_FAILED",
        "The scratch server could not replay the WAL archive, or the tenant had no complete database at that time.",
        "Try another time, or restore a backup. For a lost group, add --from-backups.",
    ),
    (
        "DATABASE_EXISTS",
        "The target server already has a database of this tenant, which may hold newer data. Reeve does not \
         replace that database.",
        "Use that database with `reeve tenant reclaim`, or save its rows and drop it, or recover the tenant on \
         another group.",
    ),
    (
        "DATABASE_MISSING",
        "`reeve tenant reclaim` found no complete database of that name on the group's server.",
        "Check the database's name and the group in `reeve status` or `reeve group progress`.",
    ),
    (
        "NOT_IN_ARCHIVE",
        "The group was lost so soon after the tenant arrived that the WAL archive has no complete copy of \
         the tenant's database.",
        "`reeve group recover` uses the tenant's last backup instead, if there is one and no --time was given. \
         Otherwise first look for a kept database with the tenant's id, in `reeve status` and in \
         `reeve group progress GROUP`. `reeve tenant reclaim` brings such a database back, but not after you have \
         deleted the tenant. If the group was resumed with --from-here, its former archive may hold the tenant: run \
         `reeve restore TENANT --time TIME --as SLUG`. If you find no database, delete the tenant with \
         `reeve tenant delete --no-backup`, and create it again.",
    ),
    (
        "IMPORT_INTERRUPTED",
        "`reeve tenant import --follow` failed, was stopped or lost its connection before the switch.",
        "The command's output gives the cause. Run the command again. If it was killed after it had closed the \
         source, the repeated command reopens the source.",
    ),
    (
        "WRITTEN_DURING_MOVE",
        "The tenant changed a sequence, or one of its functions created a table, while the move copied its database.",
        "The tenant stays where it was, with that change. Move it again while the service or function that \
         made the change is not running.",
    ),
    (
        "SERVER_NOT_EMPTY",
        "The restore would replace the target group's entire server, but that server already has a database or a standby.",
        "Choose another group, or add --logical to load the tenants alongside the existing databases.",
    ),
    (
        "COLLATION_CHANGED",
        "A restored server's indexes were built with another version of glibc or ICU than this host has.",
        "Run `reeve group recover` again. It then loads the tenant's data logically, so the indexes are rebuilt.",
    ),
    (
        "PITR_UNSUPPORTED",
        "This host cannot use the WAL archive: pgBackRest is missing or too old, PostgreSQL has another major \
         version, or a tablespace was created after the base backup. A whole server cannot be recovered with any \
         tablespace.",
        "Install what the message names, recover with --logical, or restore a backup.",
    ),
    (
        "COMMAND_FAILED",
        "The command that `reeve rollout exec` ran has failed, or never connected to the database. Its committed changes remain, \
         and the tenant keeps its version.",
        "Read the command's output, remove the cause, and run `reeve rollout exec` again with the same name.",
    ),
    (
        "COMMAND_INTERRUPTED",
        "`reeve rollout exec` was stopped, or lost its connection to the agent, while the command was running. \
         PostgreSQL rolled its open transaction back.",
        "Run `reeve rollout exec` again with the same name.",
    ),
    (
        "REHEARSAL_INTERRUPTED",
        "The agent or PostgreSQL restarted while a rehearsal ran its files. The copy is removed, and the tenant is not checked.",
        "Run `reeve schema rehearse` again.",
    ),
    (
        "NO_RUNNER",
        "`reeve rollout exec` did not connect to the agent within a minute. Nothing was run, and the rollout is paused.",
        "Run it again with the same name, on a machine that can reach the agents' `transfer.port`.",
    ),
    (
        "TEMPLATE",
        "A template database cannot be copied: its dump is too large, contains the name of the template's database or roles, or is no \
         longer kept.",
        "Change the migration that the message names, or use the channel's newest version.",
    ),
    (
        "SCHEMA_FOLDER",
        "The agent has no usable migrations for the channel: the channel was not pushed, a file \
         cannot be run, or the requested version does not exist.",
        "Fix the file that the message names, or push the channel with `reeve schema push`. `reeve schema \
         ls` shows the channels.",
    ),
    (
        "SCHEMA_FETCH",
        "The agent could not fetch the channel's files from the registry. It retries.",
        "Check `reeve cluster status` and the agent's connection to the registry.",
    ),
    (
        "SCHEMA_DRIFT",
        "The migrations recorded in the tenant's database differ from the channel's. Either the channel lacks a migration, or \
         a migration's file changed after it was applied.",
        "Push a folder with the version of the file that was applied to the tenant. Add `--repair` if the channel \
         has a different version of the file.",
    ),
    (
        "MAINTENANCE_INCOMPLETE",
        "Some tables or indexes were not vacuumed, analyzed or rebuilt. The message names them, each with its cause.",
        "Remove the cause, then run `reeve maintain retry`.",
    ),
    (
        "MAINTENANCE_NOT_STARTED",
        "The tenant's maintenance could not begin, for example because its group has no integrity checks.",
        "The message says why. Remove the cause, then run `reeve maintain retry`.",
    ),
    (
        "TABLE_NOT_FOUND",
        "A table given to `reeve maintain` with `--table` does not exist in the tenant's database. No maintenance was done in that database.",
        "Check the spelling. Write SCHEMA.TABLE for a table outside the database's search path.",
    ),
    (
        "DATA_DAMAGED",
        "`reeve maintain check` found damage in the tenant's database. The message names the member and the relation.",
        "Follow the runbook DataDamaged.",
    ),
    (
        "NOT_CHECKED",
        "`reeve maintain check` got no result from one of the group's members. The message says why.",
        "Remove the cause, then run `reeve maintain retry`.",
    ),
    (
        "LOCK_TIMEOUT",
        "A migration did not get its locks within `--retry-for`, because other transactions held them. \
         The message names the oldest transaction in the database, or the process that holds your migration tool's \
         lock.",
        "End it or wait for it, then migrate the tenant or resume the rollout.",
    ),
    (
        "DATA_LOSS",
        "A migration would drop a table or column that holds values, so it stopped before that statement. \
         The message names the table or column.",
        "Correct the file so that it keeps the values. To drop them, migrate the tenant or resume the rollout with \
         `--accept-data-loss`.",
    ),
    (
        "HALF_APPLIED",
        "A migration file that runs without a transaction stopped after some of its statements had \
         committed. The tenant is between two versions.",
        "Remove the cause and run `reeve tenant migrate TENANT --retry`. Use `--mark-applied` if you \
         finished the file by hand, or `--mark-undone` if you undid it.",
    ),
    (
        "HISTORY_CHANGED",
        "Your own migration tool wrote to its history table just before Reeve would have run a file. The file has \
         not run.",
        "Nothing. Reeve reads the history again, and goes on.",
    ),
    (
        "EXTENSION",
        "A migration needs an extension that is not on the agent's allowlist, is not installed on the \
         server, or cannot be created safely.",
        "Install the extension and allow it under `[isolation]` in the agent's configuration, or remove \
         it from the migration.",
    ),
    (
        "BACKUP_DAMAGED",
        "An object of the backup is missing or was changed. Nothing was restored from it.",
        "Put the object back from a copy and run `reeve backup verify TENANT ID`, or use another \
         backup. Take a new backup with `reeve backup create TENANT`.",
    ),
    (
        "BACKUP_KEY",
        "The tenant's key in the store is missing, cannot be decrypted, or is not the key of this backup. The backup itself was not \
         read, and may be intact.",
        "Put `tenants/TENANT/key` back from a copy of the store. If a later backup has created a new key there, save the new key first. Then run \
         `reeve backup verify TENANT ID`.",
    ),
    (
        "BACKUP_STORE",
        "The agent cannot read or write the backup store: it is down, full or not mounted, or it refuses \
         the keys. Existing backups are unchanged.",
        "Repair the store, or correct its settings by running `reeve backup store add` again. Then repeat \
         the command.",
    ),
    (
        "DUMP_FAILED",
        "`pg_dump` failed, or could not lock the tables for reading within 30 s.",
        "End the transaction that holds an exclusive lock, or read PostgreSQL's log. Then repeat the \
         command.",
    ),
    (
        "LOAD_FAILED",
        "The dump cannot be read, or the database has large objects or an extension that the target does not \
         allow. No database was replaced.",
        "Do what the message says. For an import, check that the dump is complete.",
    ),
    (
        "RESTORE_DIFFERS",
        "The loaded database is not the same as its source: an object or some rows could not be loaded, a \
         constraint no longer holds, or a definition or a row hash differs. It was dropped, and no \
         database was replaced.",
        "The message names the differences, and PostgreSQL's log has the details. Correct them in the source \
         or, for a masked copy, in the masking rules. To get everything else, repeat the command with \
         `--accept-differences`, or with `--accept-row-differences` if rows differ.",
    ),
    (
        "MASK_RULES",
        "The masking rules do not fit the data: a column has no rule, a rule names a column that does not \
         exist, or a rule cannot produce values that the column's type or keys allow. No copy or dump was \
         made.",
        "Correct the rules that the message names. `reeve mask check TENANT RULES` lists every problem, and \
         `reeve mask init TENANT -` suggests a rule for each column.",
    ),
    (
        "VERIFY_FAILED",
        "The loaded database breaks an isolation rule, and was dropped. \
         No database was replaced.",
        "Use another backup, or remove what the message names from the dump.",
    ),
    ("NEEDS_PRIMARY", "A standby could not take the backup.", "Nothing: the primary takes it."),
    (
        "NO_SPACE",
        "PostgreSQL's disk has no space for a second copy of the database, so the load was stopped and \
         dropped.",
        "Free space on that host, for example with `reeve restore discard TENANT`, and repeat the command.",
    ),
    (
        "TRANSFER",
        "The connection between `reeve` and the agent for an import or an export was not made, or ended \
         early.",
        "Set `transfer.port` in the agent's configuration and open that port to your machine. Then repeat \
         the command.",
    ),
    (
        "OLDER_SCHEMA",
        "The restored database has an older schema version than the tenant, which was not known before the load. It \
         was dropped, and no database was replaced.",
        "Choose a later time, or repeat the restore with `--keep-version` and then migrate the tenant.",
    ),
    (
        "REUSED_IDS",
        "A sequence of the tenant cannot be carried into the database that should replace the tenant's database, so \
         its ids would be issued again. No database was replaced.",
        "Repeat the command with `--allow-reused-ids`. Then advance the named sequences with `setval`, before the \
         application uses them.",
    ),
    (
        "OTHER_SETTINGS",
        "The server cannot take the tenant's locale, or one of its settings. In an online move, a server's settings may \
         also have changed since the copy was made. A restore may also drop a publication, or publish more. No database \
         was replaced.",
        "Do what the message says, such as installing the locale, and repeat the command. To go on without, add \
         `--allow-other-settings`.",
    ),
    (
        "SWAP_FAILED",
        "The database that should replace the tenant's database is gone or incomplete on this server. Nothing was \
         renamed.",
        "Restore a backup with `reeve restore TENANT --backup latest`.",
    ),
    (
        "SCHEMA_UNKNOWN",
        "The imported database has no migration history, or its history includes a migration that failed or \
         is missing from the channel. Or a tenant's history has a migration that failed, that was rolled back, or \
         that has another text.",
        "Push the database's migrations, or resolve the failed migration with your migration tool. If an imported \
         database's schema exactly matches one version of the channel, name that version with `--schema-version`. For \
         a tenant, the message names the command that records what you find.",
    ),
    (
        "DATA_DIR",
        "`postgres.data_dir` holds something that the agent did not create, or cannot be read. The agent \
         changed nothing.",
        "Name a new or empty directory in the agent's configuration.",
    ),
    (
        "SOCKET_DIR",
        "PostgreSQL's user cannot use `postgres.socket_dir`. The agent does not change the owner or mode \
         of an existing directory.",
        "Give that user write access to the directory, or name a new directory.",
    ),
    (
        "DATABASE_SETTING",
        "PostgreSQL does not accept the value of one of the tenant's database settings, such as a \
         time zone that this server lacks.",
        "Give `reeve tenant set` or `reeve tenant import` another value with `--database-setting NAME=VALUE`, or `NAME=` \
         to leave the setting out. After a move, update the target's time zone data.",
    ),
    (
        "UNKNOWN_LOCALE",
        "The server's ICU library does not know a part of the tenant's locale, or PostgreSQL was built \
         without ICU.",
        "Delete the tenant and create it with another `--locale`. `SELECT collname FROM pg_collation \
         WHERE collprovider = 'i'` lists the server's locales.",
    ),
    (
        "UNUSABLE",
        "The tenant's login could not use a schema, table, sequence or function that the migrations \
         created, so the tenant was not activated.",
        "Look for a `REVOKE` or a change of owner on the object that the message names, and remove it.",
    ),
    (
        "FINDING",
        "The isolation check found something in the tenant's database or roles that could give access outside \
         the tenant. The message names the rule and the object.",
        "Look the rule up in [isolation.md](../isolation.md), then change the migration or setting that \
         causes it. After a recovery, `reeve group recover --logical` loads the same data into a new \
         database, with new roles.",
    ),
    (
        "LEAK",
        "A test with the tenant's login succeeded at something that must be refused, such as opening \
         another database or creating a table.",
        "Remove the grant or `pg_hba.conf` rule that allows it. A common cause is a migration that grants \
         rights to `PUBLIC`. After a recovery, see `FINDING`.",
    ),
    (
        "INCONCLUSIVE",
        "An isolation test was refused for an unrelated reason, such as too many connections, so it \
         proves nothing. It is retried.",
        "Run `reeve explain` on the SQLSTATE in the message, and fix that cause.",
    ),
    (
        "TIMEOUT",
        "A step did not finish in time, or its agent did not report.",
        "Check that the agent is running (`reeve group ls`), and look for locks or a slow migration in \
         PostgreSQL.",
    ),
    (
        "CANCELLED",
        "Someone cancelled the operation.",
        "Nothing, if that was intended. `reeve audit tail` shows who did it.",
    ),
    (
        "STEP_FAILED",
        "A step failed without a more specific code, or could not be undone.",
        "Read the step's message and the agent's log.",
    ),
    (
        "NOT_POSSIBLE_ANY_MORE",
        "While the operation waited, its tenant was deleted or changed to a state in which the operation \
         is not possible.",
        "Check `reeve tenant get`, and repeat the command if it still applies.",
    ),
    (
        "RESTORED",
        "The registry was restored from a snapshot in which this operation had not ended.",
        "Check `reeve tenant get`, and repeat the command if it is still needed.",
    ),
    (
        "OVERTAKEN",
        "The agent dropped this attempt because a newer one for the same operation arrived.",
        "Nothing; the newer attempt continues.",
    ),
    (
        "STOPPING",
        "The agent was shutting down when the step arrived.",
        "Start the agent again; the step is retried.",
    ),
    (
        "NOT_PRIMARY",
        "The member stopped being its group's primary, or is a new primary that admits no tenants yet.",
        "Wait; the step is repeated on the new primary, for up to 40 s. `reeve group get` shows whether there is one.",
    ),
    (
        "BUSY",
        "Another step is working on the tenant, or a lock is held in its database.",
        "Wait. If it lasts, look for long transactions in `pg_stat_activity`.",
    ),
    (
        "BAD_ORDER",
        "The agent received a step with missing or invalid data.",
        "Check that the agent and the registry run compatible releases. If they do, report a bug.",
    ),
    (
        "UNKNOWN_STEP",
        "The agent runs an older release than the registry, and does not know this step.",
        "Upgrade the agent.",
    ),
    (
        "REGISTRY",
        "The agent could not ask the registry whether a tenant still exists.",
        "Check `reeve cluster status` and the agent's connection to the registry.",
    ),
    (
        "PLACED",
        "The agent refused to remove a leftover database, because the registry still assigns that database's \
         tenant to this group.",
        "Use `reeve tenant delete` if you want to delete the tenant.",
    ),
    (
        "CREDENTIAL",
        "The agent could not get the tenant's password from the registry.",
        "Check `reeve cluster status`. Also check with `reeve principal ls` that the agent is not revoked.",
    ),
    (
        "LOGIN",
        "During a password rotation, the new login reached the wrong database or role, or the old login \
         could still be used.",
        "Check whether the tenant's roles were changed by hand; `reeve isolation scan` reports that.",
    ),
    (
        "ROLES",
        "One of the tenant's PostgreSQL roles is missing.",
        "Check PostgreSQL's log to find out who dropped the role. `reeve isolation scan` shows any other changes.",
    ),
    (
        "GRANT",
        "The agent could not revoke rights on the tenant's database, because another role granted them.",
        "Revoke them as the role that granted them.",
    ),
    (
        "OWNS",
        "The tenant's roles cannot be dropped, because they own objects outside the tenant's database.",
        "Reassign or drop the objects that the message names.",
    ),
    (
        "DATABASE",
        "The tenant's database still exists after it was dropped.",
        "Check PostgreSQL's log for what blocks or recreates it.",
    ),
    (
        "LEFTOVER",
        "After a deletion, a database, role or access rule of the tenant is still there.",
        "If retries do not remove what the message names, remove it by hand.",
    ),
    (
        "SESSIONS",
        "PostgreSQL sessions are still running after the agent tried to terminate them.",
        "Find them in `pg_stat_activity`; they may be waiting for the disk or the network.",
    ),
    (
        "ENDS_ALL",
        "The new allowlist would disconnect every session that the tenant has now.",
        "Add the addresses that the message names, or repeat the command with `--ends-all`.",
    ),
    (
        "ADMISSION",
        "The agent could not grant or revoke a tenant's `CONNECT` on an external server.",
        "On the server, revoke the privileges that Reeve did not grant, or restore the tenant. Then retry the operation.",
    ),
    (
        "CLAIMED",
        "Another group of this cluster already uses the external server.",
        "Use that group. If it was removed, run the statements that the message gives.",
    ),
    (
        "EXTERNAL_SETTINGS",
        "A setting of the external server cannot be used, such as its CA file.",
        "Correct the key that the message names in the agent's configuration.",
    ),
    (
        "ADOPTION_REFUSED",
        "The database cannot be adopted as it is, or an adopted one cannot be migrated, sealed or released.",
        "Follow the message, and repeat the command. `reeve tenant adopt --dry-run` lists every obstacle to an adoption.",
    ),
    (
        "OLD_LOGIN_IN_USE",
        "The tenant was not sealed, because its old logins are not known to have been unused for five minutes.",
        "Move their clients to the tenant's own login, and wait. `reeve tenant seal --dry-run` shows how long.",
    ),
    (
        "ADOPTED_DATABASE",
        "A step would have dropped or replaced an adopted database. Only `reeve tenant delete` may drop one.",
        "Follow the message. If the database is no longer needed, save its rows and drop it on the server.",
    ),
    (
        "FOREIGN_OBJECT",
        "A database or role on the external server has one of Reeve's names, but this cluster did not create it. Or \
         an adopted database has been given another owner.",
        "Rename or drop it on the server, or restore the owner that the message names. Reeve never changes it.",
    ),
    (
        "NOT_SHARED",
        "The agent tried an action that is only for external servers, but its server is managed by Reeve.",
        "Report it as a bug, with the agent's log.",
    ),
    (
        "SHARED",
        "The agent tried an action that is only for servers that Reeve manages, but its server is external.",
        "Report it as a bug, with the agent's log.",
    ),
    (
        "NO_PASSWORD",
        "The agent cannot read the account's password from the configured file, environment variable or Vault.",
        "Correct the source that the message names.",
    ),
    (
        "PUBLICATION",
        "The PostgreSQL publication for a tenant's change streams or move cannot be used. It belongs to another role, cannot include a table, or \
         has a damaged record.",
        "Do what the message says.",
    ),
    (
        "PAUSE_TOO_LONG",
        "The pause of a move or an import is expected to be longer than --max-pause, or it exceeded that \
         limit in three attempts.",
        "The message has the estimate, and any obstacle to an online move. Remove the obstacle, or raise the limit.",
    ),
    (
        "ONLINE_NOT_POSSIBLE",
        "The move was not started, because it cannot be done online. An offline move refuses the tenant's \
         writes for the whole copy, so it needs --offline.",
        "Remove the obstacle that the message names, or move the tenant offline with `reeve tenant move --offline`.",
    ),
    (
        "SWITCH_FAILED",
        "During the pause of an online move, the target group made no progress for 15 s, or its primary changed. \
         The move was undone, and the tenant keeps serving from its source.",
        "Check the target with `reeve group get`, and move the tenant again.",
    ),
    (
        "MOVE_GAP",
        "The copy of an online move or import cannot become complete: the source failed over or lost its \
         replication slot. The tenant keeps serving from its source.",
        "Start again. If the slot held too much WAL, first raise `max_slot_wal_keep_size` on the source, or free disk \
         space there.",
    ),
    (
        "SCHEMA_CHANGED_DURING_MOVE",
        "DDL ran in the source during an online move or import, and the copy does not have it. The tenant \
         keeps serving from its source.",
        "The message names the objects. Pause whatever runs DDL, such as a job that creates partitions, and start \
         again. Or move with `--offline`.",
    ),
    (
        "SLOT_LOSS",
        "Another program has a logical replication slot in the tenant's database, which a restore, a move or a \
         deletion cannot keep. The slot was not changed.",
        "Drop the slot with `pg_drop_replication_slot`, and run `reeve op retry` if the operation is stuck. If it was \
         undone, repeat the command with --drop-slots.",
    ),
    (
        "STREAM_PAUSED",
        "A change stream was paused during an offline move, before it had sent all changes. The tenant keeps serving \
         from its source.",
        "Resume the stream or the tenant, and move again. Or accept a gap with `reeve cdc resnapshot`.",
    ),
    (
        "COPY_DIFFERS",
        "The copy of an online move or import differs from its source. The tenant keeps serving from its \
         source.",
        "The message names the objects. Correct them and start again, copy offline, or add the flag that the message \
         names: `--accept-differences` or `--accept-row-differences`.",
    ),
    (
        "TABLE_LOCKED",
        "A backup, an online move or an import needed a brief lock on a table but did not get it, because other sessions kept it locked.",
        "Let long transactions and backups end, and start again. `reeve tenant activity` lists the sessions.",
    ),
    (
        "READ_ONLY",
        "The external server is in recovery, or read-only.",
        "Wait for the provider, or point `external.host` at the writer endpoint.",
    ),
    (
        "SERVER_SETTINGS",
        "The external server's settings do not allow logical decoding.",
        "Change the setting that the message names at the provider.",
    ),
    (
        "UNSUITABLE_SERVER",
        "The address belongs to a connection pooler, or to a PostgreSQL server that Reeve does not support.",
        "Give the agent the direct address of PostgreSQL 15 or later.",
    ),
    (
        "TENANT_BLOCKED",
        "The password is correct, but the external server refuses the login because the tenant is suspended, fenced or moving.",
        "Resume the tenant, unfence its group, or wait for the move. Then retry the operation.",
    ),
    (
        "TENANT_LOST",
        "A tenant is missing from the external server on which the registry places it. This can happen after a failover to a lagging replica.",
        "Restore a backup, or run `reeve tenant move-back` if the tenant had just been moved there. If \
         neither is possible, delete the tenant with --no-backup.",
    ),
    (
        "RESTORE_LOST",
        "A failover of an external server has lost the tenant's last restore, or the undo of that restore. The tenant serves its earlier data.",
        "Restore again, and name the backup by its id, because the latest backup may have been taken after the failover. If an undo was lost, `reeve isolation report` names the closed database that has the tenant's rows. To keep the present data instead, take a backup and restore from it.",
    ),
    (
        "EMERGENCY_SESSION",
        "A move had to stop writes to the tenant's database, but a superuser's session was open there, for example from `reeve-agent psql`. The tenant stays where it was.",
        "Move the tenant again after that session has ended. The audit log shows who opened it.",
    ),
    (
        "UNLISTED_DATABASE",
        "A failover has brought back an old database of the tenant, which had been replaced. Deleting the tenant would drop the old database, and the final backup would not include its rows.",
        "Save the old database's rows as the guide to external servers describes, then drop that database. To discard the rows instead, delete the tenant with `--no-backup`.",
    ),
    (
        "ANOTHER_SERVER",
        "The external server's address points to a server that does not hold this group's tenants.",
        "Correct `external.host` in the agent's configuration, or correct the host name at the provider.",
    ),
    (
        "STANDBY_BEHIND",
        "A standby has not yet replayed the change.",
        "Check replication lag with `reeve group get`, and repair or remove the standby.",
    ),
    (
        "SILENT",
        "PostgreSQL did not answer in time when asked for its standbys.",
        "Check the server's load and its log.",
    ),
    (
        "CONNECTION",
        "The agent could not connect to PostgreSQL, or lost the connection.",
        "Check that PostgreSQL is running, and read its log.",
    ),
    (
        "UNEXPECTED_RESULT",
        "A query of the agent returned no row, or a value that it cannot read. An object may have been dropped meanwhile.",
        "Try again. If it happens again, report it with `reeve debug bundle`.",
    ),
    (
        "KNOCK",
        "A test connection to PostgreSQL's network port got no answer, or was closed.",
        "Check that the agent can reach the address in `postgres.listen`, and read PostgreSQL's log.",
    ),
    (
        "HBA",
        "PostgreSQL rejected or did not load the access rules in `pg_hba.conf`.",
        "Fix the line that the message names, and check that PostgreSQL is running.",
    ),
    (
        "TLS",
        "A certificate or key cannot be read, or PostgreSQL does not offer TLS.",
        "Check the file that the message names, and PostgreSQL's `ssl` setting.",
    ),
    (
        "LISTEN",
        "The host name in the agent's `postgres.listen` does not resolve.",
        "Fix the setting or the DNS record.",
    ),
    (
        "DISK",
        "A file or process operation on the PostgreSQL instance failed.",
        "Check free space and the permissions of PostgreSQL's data folder.",
    ),
    (
        "AGENT_DISK",
        "The agent cannot write to its own data folder.",
        "Check free space and the permissions of the agent's `data_dir`.",
    ),
    (
        "NO_POSTGRES",
        "The agent found no supported PostgreSQL installation.",
        "Install PostgreSQL, or set `postgres.bin_dir`.",
    ),
    (
        "INITDB",
        "`initdb` failed to create the instance.",
        "The message has the output of `initdb`. Fix the error that it shows.",
    ),
    (
        "RUN_AS",
        "The user that should run PostgreSQL does not exist, or is root.",
        "Set `postgres.run_as` to an existing unprivileged user.",
    ),
    (
        "START",
        "PostgreSQL did not accept connections in time after it was started.",
        "Read the log that the message names.",
    ),
    ("STOP", "PostgreSQL's shutdown made no progress for 30 s.", "Read its log, and check its disk."),
    (
        "CONTROL_FILE",
        "`pg_controldata` could not read the data directory's control file.",
        "Check the directory's permissions. If a standby's file is damaged, run `reeve group reinit`.",
    ),
    (
        "UPSTREAM",
        "A standby cannot query its primary, or does not know the primary's address yet.",
        "Check that the members can reach each other's PostgreSQL port, and read `reeve group get`.",
    ),
    (
        "REPLAY",
        "A query on a standby is blocking that standby's WAL replay.",
        "End the query, lower `max_standby_streaming_delay`, or turn on `hot_standby_feedback`.",
    ),
    (
        "KEEP_DATA",
        "A standby needs a new clone, but keeps its data because a database is damaged on the primary.",
        "Follow the runbook DataDamaged. The standby is cloned once the primary has passed a check.",
    ),
    (
        "INTEGRITY_CHECK",
        "An integrity check could not finish, so the database is not checked. The agent tries again.",
        "`reeve integrity status` shows why. The runbook IntegrityCheckOverdue says what to do.",
    ),
    (
        "REBUILD",
        "`pg_basebackup` or `pg_rewind` failed on a standby. The agent retries, with a new clone.",
        "The message has the tool's output. Fix the error that it shows. A full disk is a common cause.",
    ),
    (
        "REWIND",
        "`pg_rewind` did not find where a standby's WAL diverged from the primary's.",
        "Nothing: the agent clones the primary instead.",
    ),
    (
        "SETTINGS",
        "A setting such as `max_connections` is lower on a standby than on its primary, which PostgreSQL \
         does not allow. The standby uses the primary's value.",
        "Raise the setting again with `reeve group config set`.",
    ),
    (
        "PROMOTE",
        "The chosen standby could not be promoted. Another election follows.",
        "Read that member's PostgreSQL log, and watch `reeve group get`.",
    ),
    (
        "QUORUM",
        "The primary did not apply the list of standbys that its commits must wait for.",
        "Remove any `synchronous_standby_names` that was set by hand, and read PostgreSQL's log.",
    ),
    (
        "LEASE",
        "The primary's lease expired before the primary could admit clients.",
        "Check the primary's connection to the registry and to the standbys.",
    ),
    (
        "GUARD",
        "The agent could not start the guard process, which stops a primary whose lease has expired.",
        "Check the permissions of the agent's `data_dir`, and the host's limit on processes.",
    ),
    (
        "TABLES",
        "A change stream's tables cannot be streamed: a table is missing, has no replica identity, or has a column \
         without a masking rule.",
        "The message names the tables. Correct them, or create the stream with other tables or rules.",
    ),
    (
        "SINK",
        "A change stream's sink could not be reached, or did not store a batch. The agent tries again.",
        "Check the sink, and `reeve cdc status`.",
    ),
    (
        "SNAPSHOT",
        "A change stream's snapshot was interrupted, for example because a migration needed one of its tables.",
        "Nothing: the snapshot begins again.",
    ),
    (
        "ACCOUNT",
        "The agent's account in PostgreSQL lacks a right that every feature needs.",
        "Grant the account the right that the message names.",
    ),
    (
        "MISSING_CAPABILITY",
        "The agent's account in PostgreSQL lacks a right that this feature needs.",
        "Grant the account the right that the message names, or do without the feature.",
    ),
    (
        "STREAMS",
        "The server already runs as many change streams as it can.",
        "Remove a stream with `reeve cdc rm`, or move the tenant to another group.",
    ),
    (
        "ROW_TOO_LARGE",
        "A row is too large for a change stream or an online move to send.",
        "For a stream, shorten the row and run `reeve cdc resnapshot`. For a move, start again or add `--offline`.",
    ),
    (
        "PROTOCOL",
        "The agent cannot read a message that PostgreSQL sent for a change stream.",
        "Run `reeve cdc resnapshot`. If it happens again, report it with `reeve debug bundle`.",
    ),
];
