// A channel over all nodes of the registry.
const fs = require("node:fs"), path = require("node:path");
const grpc = require("@grpc/grpc-js"), protos = require("@grpc/proto-loader");

const options = { includeDirs: [process.env.REEVE_PROTO], keepCase: true, longs: String, enums: String, defaults: true };
const files = ["reeve/v1/access.proto", "reeve/v1/resolver.proto"];
const { AccessService, ResolverService } = grpc.loadPackageDefinition(protos.loadSync(files, options)).reeve.v1;

function client(Service, nodes, identity, cluster, serviceConfig) {
  const [root, key, chain] = ["root.crt", "client.key", "client.crt"].map((name) => fs.readFileSync(path.join(identity, name)));
  // A node is known by its identity, wherever it lives.
  const isNode = (name) => name.startsWith(`URI:spiffe://${cluster}/node/`);
  const checkServerIdentity = (host, { subjectaltname }) =>
    subjectaltname.split(", ").some(isNode) ? undefined : new Error(`${host} is no node of ${cluster}`);
  const channel = {
    "grpc.service_config": fs.readFileSync(serviceConfig, "utf8"),
    "grpc.keepalive_time_ms": 2_000, "grpc.keepalive_timeout_ms": 2_000, // a node may hang without a word
    "grpc.max_reconnect_backoff_ms": 5_000, // one that comes back is used again
  };
  return new Service(`ipv4:${nodes.join(",")}`, grpc.credentials.createSsl(root, key, chain, { checkServerIdentity }), channel);
}

const access = (...place) => client(AccessService, ...place);
const resolver = (...place) => client(ResolverService, ...place);

const call = (client, method, request) =>
  new Promise((done, failed) => client[method](request, (error, answer) => (error ? failed(error) : done(answer))));

module.exports = { access, call, resolver };
