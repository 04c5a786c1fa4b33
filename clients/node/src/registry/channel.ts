// Calls whichever registry node answers.
import { isIP } from "node:net";
import type { PeerCertificate } from "node:tls";
import { Client, type ClientReadableStream, credentials, Metadata, type ServiceError, status } from "@grpc/grpc-js";
import { type Address, formatAddress } from "../config";
import { ReeveError, RegistryError } from "../errors";
import { jittered, now, sleep } from "../time";
import { type Calls, errorInfo, method, type WatchEvent } from "./wire";

export interface Tls {
  roots: string;
  /** Absent while enrolling, when the pinned root identifies the cluster. */
  own?: { chain: string; key: string; cluster: string };
}

/** The first round of attempts is short, so that a node that hangs costs little. Each further round gets twice as long. */
const FIRST_ATTEMPT_MS = 2_000;
const FIRST_PAUSE_MS = 100;
const PAUSE_MAX_MS = 1_000;
const TRANSIENT = [status.UNAVAILABLE, status.DEADLINE_EXCEEDED, status.CANCELLED, status.RESOURCE_EXHAUSTED];
const CHANNEL_OPTIONS = {
  "grpc.keepalive_time_ms": 2_000,
  "grpc.keepalive_timeout_ms": 3_000,
  "grpc.initial_reconnect_backoff_ms": 200,
  "grpc.max_reconnect_backoff_ms": 2_000,
  "grpc.dns_min_time_between_resolutions_ms": 2_000,
  "grpc.max_receive_message_length": 64 * 1024 * 1024,
  "grpc.service_config_disable_resolution": 1,
  "grpc.use_local_subchannel_pool": 1,
  "grpc.enable_http_proxy": 0,
  "grpc.enable_channelz": 0,
  "grpc.enable_retries": 0,
};

export class Channel {
  private clients: Client[] = [];
  private preferred: number;
  private closed = false;

  constructor(
    private readonly nodes: readonly Address[],
    tls: Tls,
  ) {
    this.preferred = Math.floor(Math.random() * nodes.length);
    this.use(tls);
  }

  /** Connects with other certificates from now on. Calls in progress finish on the old connections. */
  use({ roots, own }: Tls): void {
    if (this.closed) return;
    const verify = { checkServerIdentity: (_: string, peer: PeerCertificate) => checkNode(peer, own?.cluster) };
    const [key, chain] = own ? [Buffer.from(own.key), Buffer.from(own.chain)] : [null, null];
    const secure = credentials.createSsl(Buffer.from(roots), key, chain, verify);
    const old = this.clients;
    this.clients = this.nodes.map((node) => {
      // TLS does not allow an address as the server's name.
      const name = isIP(node.host) ? { "grpc.ssl_target_name_override": "reeve" } : {};
      return new Client(`dns:${formatAddress(node)}`, secure, { ...CHANNEL_OPTIONS, ...name });
    });
    for (const client of old) client.close();
  }

  /**
   * Tries the nodes in turn until the deadline. Every call here is safe to repeat: changes carry a request id.
   * `accept` has the kinds of consequences that the caller accepts.
   */
  async call<Name extends keyof Calls>(
    name: Name,
    request: Calls[Name][0],
    deadline: number,
    accept: readonly string[] = [],
  ): Promise<Calls[Name][1]> {
    for (let round = 0; ; round++) {
      const problems: string[] = [];
      const first = this.preferred;
      for (let step = 0; step < this.nodes.length && (step === 0 || now() < deadline); step++) {
        const node = (first + step) % this.nodes.length;
        const client = this.client(node);
        try {
          const ms = Math.min(FIRST_ATTEMPT_MS * 2 ** round, deadline - now());
          return await unary(client, name, request, ms, accept);
        } catch (error) {
          const refusal = refusalOf(error);
          if (refusal) throw refusal;
          problems.push(this.describe(node, error));
          this.avoid(node);
        }
      }
      const pause = jittered(Math.min(FIRST_PAUSE_MS * 2 ** round, PAUSE_MAX_MS));
      if (now() + pause >= deadline) {
        throw new ReeveError("REGISTRY_UNAVAILABLE", `no registry node answers: ${problems.join("; ")}`);
      }
      await sleep(pause);
    }
  }

  watch(request: { afterRevision: number; network: string; externalCaOnce: boolean }): {
    node: number;
    stream: ClientReadableStream<WatchEvent>;
  } {
    const { path, requestSerialize, responseDeserialize } = method("ResolverService/Watch");
    const node = this.preferred;
    return {
      node,
      stream: this.client(node).makeServerStreamRequest(path, requestSerialize, responseDeserialize, request),
    };
  }

  /** The next call starts at another node. */
  avoid(node: number): void {
    if (this.preferred === node) this.preferred = (node + 1) % this.nodes.length;
  }

  describe(node: number, error: unknown): string {
    const { details, message } = error as Partial<ServiceError>;
    return `${this.nodes.map(formatAddress)[node] ?? ""}: ${details ?? message ?? ""}`;
  }

  close(): void {
    this.closed = true;
    for (const client of this.clients.splice(0)) client.close();
  }

  private client(node: number): Client {
    const client = this.clients[node];
    if (!client) throw new ReeveError("CLOSED", "the client is closed");
    return client;
  }
}

/** The registry's refusal; `undefined` if another attempt may succeed. */
export function refusalOf(error: unknown): Error | undefined {
  const { code, details, metadata } = error as Partial<ServiceError>;
  if (code === undefined || !metadata) return error as Error;
  const [bytes] = metadata.get("grpc-status-details-bin");
  const info = bytes instanceof Buffer ? errorInfo(bytes) : undefined;
  // grpc-js reports a connection that breaks during a call as INTERNAL.
  if (TRANSIENT.includes(code) || (code === status.INTERNAL && !info)) return undefined;
  return new RegistryError(info?.reason ?? status[code], details ?? "", info?.metadata);
}

function unary<Name extends keyof Calls>(
  client: Client,
  name: Name,
  request: object,
  ms: number,
  accept: readonly string[],
): Promise<Calls[Name][1]> {
  const { path, requestSerialize, responseDeserialize } = method(name);
  return new Promise((resolve, reject) => {
    const options = { deadline: Date.now() + Math.max(ms, 1) };
    const metadata = new Metadata();
    if (accept.length > 0) metadata.set("reeve-accept", accept.join(","));
    client.makeUnaryRequest(path, requestSerialize, responseDeserialize, request, metadata, options, (error, reply) => {
      if (error) reject(error);
      else resolve(reply as Calls[Name][1]);
    });
  });
}

/** The same CA signs database servers, so a valid chain is not enough: the certificate must be a node's. */
function checkNode(peer: PeerCertificate, cluster: string | undefined): Error | undefined {
  const id = spiffeId(peer.subjectaltname);
  if (id?.kind === "node" && id.cluster === (cluster ?? id.cluster)) return undefined;
  return new Error(`the server is not a registry node of ${cluster ?? "the token's cluster"}`);
}

export function spiffeId(names: string | undefined): { cluster: string; kind: string } | undefined {
  const [, cluster, kind] = /(?:^|, )URI:spiffe:\/\/([^/,]+)\/([^/,]+)\//.exec(names ?? "") ?? [];
  return cluster && kind ? { cluster, kind } : undefined;
}
