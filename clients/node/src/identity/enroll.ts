// Exchanges a join token for a first certificate.
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { isIP } from "node:net";
import { connect } from "node:tls";
import { type Address, formatAddress } from "../config";
import { ConfigError, messageOf, ReeveError, RegistryError } from "../errors";
import { Channel } from "../registry/channel";
import { now } from "../time";
import { certificateRequest, isPinnedRoot, rootsAfter } from "./certificates";
import { type Identity, identityOf } from "./folder";

const HANDSHAKE_MS = 10_000;
const ENROLL_MS = 30_000;
/** An enrollment token has two pins if it was created while the root was being replaced. */
const TOKEN = /^jt_([\da-f]{12})_([\w-]{43})_([\da-f]{64}(?:_[\da-f]{64})?)$/;

export async function enroll(
  nodes: readonly Address[],
  token: string,
  oidcToken: string | undefined,
  key: string,
): Promise<Identity> {
  const [, tokenId, tokenSecret, pins] = TOKEN.exec(token.trim()) ?? [];
  if (!tokenId || !tokenSecret || !pins) throw new ConfigError("the join token must look like jt_<id>_<secret>_<pin>");
  const roots = await findRoot(nodes, pins.split("_"));
  const channel = new Channel(nodes, { roots });
  try {
    const request = { tokenId, tokenSecret, oidcToken, csrPem: certificateRequest(key) };
    const response = await channel.call("AccessService/Enroll", request, now() + ENROLL_MS);
    return identityOf(response.certificateChainPem, key, rootsAfter(response.certificateChainPem, roots));
  } catch (error) {
    if (!(error instanceof RegistryError)) throw error;
    throw new ConfigError(`the join token was refused (${error.reason}): ${error.message}`, { cause: error });
  } finally {
    channel.close();
  }
}

/** Takes the root that the token pins from a node's handshake. Nothing is sent on these unverified connections. */
async function findRoot(nodes: readonly Address[], pins: readonly string[]): Promise<string> {
  const problems: string[] = [];
  let isReachable = false;
  for (const node of nodes) {
    try {
      const root = (await presentedChain(node)).find((one) => pins.some((pin) => isPinnedRoot(one, pin)));
      if (root) return root.toString();
      isReachable = true;
      problems.push(`${formatAddress(node)}: it belongs to another cluster than the join token`);
    } catch (error) {
      problems.push(`${formatAddress(node)}: ${messageOf(error)}`);
    }
  }
  const message = `the service cannot enroll: ${problems.join("; ")}`;
  throw isReachable ? new ConfigError(message) : new ReeveError("REGISTRY_UNAVAILABLE", message);
}

async function presentedChain({ host, port }: Address): Promise<X509Certificate[]> {
  const name = isIP(host) ? {} : { servername: host };
  const socket = connect({ host, port, ...name, ALPNProtocols: ["h2"], rejectUnauthorized: false });
  try {
    await once(socket, "secureConnect", { signal: AbortSignal.timeout(HANDSHAKE_MS) });
    const chain = [socket.getPeerCertificate(true)];
    // A root is its own issuer, and the last certificate of an incomplete chain has none.
    for (const { issuerCertificate: issuer } of chain) {
      if ((issuer as typeof issuer | undefined) && !chain.includes(issuer)) chain.push(issuer);
    }
    return chain.map((certificate) => new X509Certificate(certificate.raw));
  } finally {
    socket.destroy();
  }
}
