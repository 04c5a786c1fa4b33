// The tenant of a process that `reeve rollout exec` has started.
import { isTenantId } from "./claims";
import { variable } from "./config";
import { ConfigError } from "./errors";
import type { Tenant } from "./tenant";

export interface Exec {
  tenant: Tenant;
  /** The tunnel to the tenant's database, with the migration's login. */
  url: string;
  isTemplate: boolean;
  /** The tenant as the registry knows it, once a `Reeve` has looked it up. */
  registered?: Tenant | undefined;
}

/** Not the id of the template's database: Reeve refuses a template whose rows contain that. */
const TEMPLATE: Tenant = { id: "t_000000000000", slug: "template", region: "", schemaVersion: 0, settings: {} };

/** Empty for the template. */
const slug = process.env.REEVE_EXEC_TENANT;
let exec: Exec | undefined;

export const isUnderExec = slug !== undefined;

/** Reads `DATABASE_URL` at the first use, so that a `.env` file that replaces it is noticed. */
export function currentExec(): Exec | undefined {
  if (slug === undefined || exec) return exec;
  const url = variable("DATABASE_URL") ?? "";
  // The login is named after the tenant's id. An adopted database is not.
  const id = URL.canParse(url) ? new URL(url).username.replace(/_[a-z]+$/, "") : "";
  if (!isTenantId(id)) {
    throw new ConfigError(
      "REEVE_EXEC_TENANT is set, but DATABASE_URL is not the URL that `reeve rollout exec` provides; " +
        "pass both variables on unchanged, and do not let a .env file replace them",
    );
  }
  return (exec = { tenant: Object.freeze(slug ? tenantNamed(id, slug) : TEMPLATE), url, isTemplate: !slug });
}

/** The environment has only the id and the slug, which are all that most migrations need. */
function tenantNamed(id: string, slug: string): Tenant {
  const tenant = { id, slug };
  for (const name of ["region", "schemaVersion", "settings"] as const) {
    const get = () => {
      if (exec?.registered) return exec.registered[name];
      throw new ConfigError(
        `under \`reeve rollout exec\`, a tenant's ${name} comes from the registry; set REEVE_NODES and ` +
          "REEVE_IDENTITY to an identity that may use this tenant, and await reeve.ready() first",
      );
    };
    Object.defineProperty(tenant, name, { get });
  }
  return tenant as Tenant;
}
