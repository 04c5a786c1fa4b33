// A service in Node: its tenant by a domain, a connection over verified TLS, and another one after each change.
const fs = require("node:fs"), path = require("node:path"), process = require("node:process");
const grpc = require("@grpc/grpc-js"), protos = require("@grpc/proto-loader"), pg = require("pg");

const [nodes, identity, serviceConfig, domain] = process.argv.slice(2);
const shape = { includeDirs: [process.env.REEVE_PROTO], keepCase: true, longs: Number, enums: String, defaults: true };
const { ResolverService } = grpc.loadPackageDefinition(protos.loadSync("reeve/v1/resolver.proto", shape)).reeve.v1;
const [ca, key, chain] = ["root.crt", "client.key", "client.crt"].map((name) => fs.readFileSync(path.join(identity, name)));
const config = fs.readFileSync(serviceConfig, "utf8");
const options = { "grpc.service_config": config, "grpc.ssl_target_name_override": nodes.split(":")[0] };
const resolver = new ResolverService(`ipv4:${nodes}`, grpc.credentials.createSsl(ca, key, chain), options);
const call = (method, request) =>
  new Promise((done, failed) => resolver[method](request, (error, answer) => (error ? failed(error) : done(answer))));

async function connect({ tenant_id, database, write: { host, port } }) {
  const { role: user, password, version } = await call("GetCredential", { tenant_id }); // the one in force
  const connection = new pg.Client({ host, port, database, user, password, ssl: { ca, host } }); // verified in full
  await connection.connect();
  return call("AcknowledgeCredential", { tenant_id, version }).then(() => connection); // no earlier one is held
}

call("Resolve", { claim: { kind: "KIND_DOMAIN", key: domain } }).then(async ({ resolution: tenant }) => {
  let connection = await connect(tenant);
  for await (const { initial, delta } of resolver.Watch({}))
    for (const news of [initial, ...(delta?.changed ?? [])]) {
      if (news?.tenant_id !== tenant.tenant_id || news.mod_revision <= tenant.mod_revision) continue;
      if (["placement_number", "epoch", "credential_version"].every((what) => news[what] === tenant[what])) continue;
      connection = await connection.end().then(() => connect((tenant = news)));
    }
});
