// A tenant by its domain, and a connection to its database, of one process among many.
const crypto = require("node:crypto"), pg = require("pg");
const { call } = require("./registry");

const resolve = async (resolver, domain) =>
  (await call(resolver, "Resolve", { claim: { kind: "KIND_DOMAIN", key: domain } })).resolution;

async function connect(resolver, tenant, instance) {
  const asked = { tenant_id: tenant.tenant_id, version: tenant.credential_version, instance };
  const { role, password, server_ca_sha256 } = await call(resolver, "GetCredential", asked);
  const { raw } = new crypto.X509Certificate(tenant.server_ca_pem);
  if (!crypto.createHash("sha256").update(raw).digest().equals(server_ca_sha256))
    throw new Error("the database servers' CA is not the one named with the credential");
  const { host, port } = tenant.write;
  // With `ca` node-postgres verifies chain and host; it has to be told a host that is an address.
  const ssl = { ca: tenant.server_ca_pem, host };
  const client = new pg.Client({ host, port, database: tenant.database, user: role, password, ssl, application_name: instance });
  await client.connect();
  return client;
}

/** No earlier version is held any more; one more than the version in force: none at all. */
const acknowledge = (resolver, { tenant_id }, version, instance) =>
  call(resolver, "AcknowledgeCredential", { tenant_id, version, instance });

module.exports = { acknowledge, connect, resolve };
