// The messages of `reeve.v1` that this package uses, as proto-loader reads and writes them.
import {
  fromJSON,
  type MethodDefinition,
  type ServiceDefinition,
  type MessageTypeDefinition,
} from "@grpc/proto-loader";
import type { Key } from "../claims";
import type { Address } from "../config";
import type { Resolution, Settings, TenantState } from "../tenant";

export interface Duration {
  seconds: number;
  nanos?: number;
}

export interface Claim {
  kind: string;
  key: string;
}

export interface Struct {
  fields: Record<string, { boolValue?: boolean; numberValue?: number; stringValue?: string }>;
}

export interface Freshness {
  revision: number;
  staleness: Duration | null;
}

export interface WireResolution {
  tenantId: string;
  slug: string;
  state: string | number;
  region: string;
  epoch: number;
  placementNumber: number;
  database: string;
  credentialVersion: number;
  write: Address | null;
  read: Address[];
  serverCaPem: string;
  external: boolean;
  externalCaSha256: Uint8Array;
  schemaVersion: number;
  channel: string;
  labels: Record<string, string>;
  isCopy: boolean;
  claims: { kind: string | number; key: string }[];
  modRevision: number;
  settings: Struct | null;
  changingPrimary: boolean;
  switching: boolean;
}

export interface WatchEvent {
  initial?: WireResolution;
  initialDone?: { revision: number };
  delta?: { revision: number; changed: WireResolution[]; removedTenantIds: string[] };
  bookmark?: { freshness: Freshness | null };
  compacted?: object;
}

export interface WireTenant {
  id: string;
  slug: string;
  displayName: string;
  state: string | number;
  regionPolicy: { home: string } | null;
  claims: Claim[];
  settings: Struct | null;
  labels: Record<string, string>;
}

export interface Operation {
  id: string;
  state: string;
  reason: string;
  detail: string;
}

export interface Credential {
  role: string;
  password: string;
}

interface Change {
  requestId: string;
  tenant: string;
}

interface Read {
  read: { linearizable: object };
}

/** The request and response of each call. */
export interface Calls {
  "ResolverService/Resolve": [
    Read & { claim: Claim; network: string },
    { resolution: WireResolution; freshness: Freshness },
  ];
  "ResolverService/GetCredential": [{ tenantId: string; version: number; instance: string }, Credential];
  "ResolverService/AcknowledgeCredential": [{ tenantId: string; version: number; instance: string }, object];
  "AccessService/Enroll": [
    { tokenId: string; tokenSecret: string; csrPem: string; oidcToken: string | undefined },
    { certificateChainPem: string },
  ];
  "AccessService/RenewCertificate": [{ csrPem: string }, { certificateChainPem: string }];
  "CaService/CheckCertificate": [
    { certificateChainPem: string; trustedRootsPem: string },
    { renew: boolean; checkInterval: Duration | null },
  ];
  "TenantService/CreateTenant": [
    {
      requestId: string;
      slug: string;
      displayName: string;
      regionPolicy: { home: string; allowed: string[] };
      claims: Claim[];
      schema: { channel: string };
      settings: Struct;
      labels: Record<string, string>;
      locale: string;
    },
    { operation: Operation; tenant: WireTenant },
  ];
  "TenantService/GetTenant": [Read & { tenant: string }, { tenant: WireTenant }];
  "TenantService/SuspendTenant": [Change & { reason: string }, { tenant: WireTenant }];
  "TenantService/ResumeTenant": [Change, { tenant: WireTenant }];
  "TenantService/DeleteTenant": [Change & { confirm: string; skipBackup: boolean }, { operation: Operation }];
  "OperationService/WaitOperation": [{ operation: string; timeout: Duration }, { operation: Operation }];
}

export const LINEARIZABLE: Read["read"] = { linearizable: {} };

// eslint-disable-next-line @typescript-eslint/no-require-imports -- build.mjs writes this file from the protos
const descriptor = require("./protos.json") as Parameters<typeof fromJSON>[0];
const definitions = fromJSON(descriptor, { longs: Number, enums: String, defaults: true });

export function method(name: keyof Calls | "ResolverService/Watch"): MethodDefinition<object, object> {
  const [service = "", call = ""] = name.split("/");
  const found = (definitions[`reeve.v1.${service}`] as ServiceDefinition)[call];
  if (!found) throw new Error(`the protos have no ${name}`);
  return found;
}

/** Reads the `google.rpc.ErrorInfo` in a `google.rpc.Status`. */
export function errorInfo(status: Buffer): { reason: string; metadata: Record<string, string> } | undefined {
  const decode = (type: string, bytes: Buffer) =>
    (definitions[`google.rpc.${type}`] as MessageTypeDefinition<object, object>).deserialize(bytes);
  const { details } = decode("Status", status) as { details: { typeUrl: string; value: Buffer }[] };
  const info = details.find((detail) => detail.typeUrl.endsWith("/google.rpc.ErrorInfo"));
  return info && (decode("ErrorInfo", info.value) as ReturnType<typeof errorInfo>);
}

export function milliseconds({ seconds, nanos = 0 }: Duration): number {
  return seconds * 1e3 + nanos / 1e6;
}

/** A newer registry may send a value that this package has no name for; that arrives as a number. */
function enumName(value: string | number): string {
  return String(value)
    .replace(/^[A-Z]+_/, "")
    .toLowerCase();
}

export function stateOf(state: string | number): TenantState {
  return enumName(state) as TenantState;
}

export function settingsOf(struct: Struct | null): Settings {
  const entries = Object.entries(struct?.fields ?? {});
  const values = entries.map(
    ([name, value]) => [name, value.boolValue ?? value.numberValue ?? value.stringValue] as const,
  );
  return Object.freeze(Object.fromEntries(values));
}

export function structOf(settings: Settings): Struct {
  const fields: Struct["fields"] = {};
  for (const [name, value] of Object.entries(settings)) {
    if (typeof value === "boolean") fields[name] = { boolValue: value };
    else if (typeof value === "number") fields[name] = { numberValue: value };
    else if (typeof value === "string") fields[name] = { stringValue: value };
    else if ((value as unknown) !== undefined)
      throw new TypeError(`the setting ${name} must be a boolean, an integer or a string`);
  }
  return { fields };
}

/** Many resolutions carry the same CA; this keeps one copy of each. */
const serverCas = new Map<string, string>();
const SERVER_CAS_MAX = 64;

function shared(pem: string): string {
  const known = serverCas.get(pem);
  if (known !== undefined) return known;
  if (serverCas.size >= SERVER_CAS_MAX) serverCas.clear();
  serverCas.set(pem, pem);
  return pem;
}

/** Returns a reader for one watch with `externalCaOnce`, on which only the first resolution has each provider's CA. */
export function watchReader(): (wire: WireResolution) => Resolution {
  const sent = new Map<string, string>();
  return (wire) => {
    if (!wire.external) return resolutionOf(wire);
    const sha256 = Buffer.from(wire.externalCaSha256).toString("hex");
    if (wire.serverCaPem) sent.set(sha256, wire.serverCaPem);
    return resolutionOf({ ...wire, serverCaPem: sent.get(sha256) ?? "" });
  };
}

export function resolutionOf(wire: WireResolution): Resolution {
  const { tenantId: id, slug, region, schemaVersion } = wire;
  const address = ({ host, port }: Address) => ({ host: host.replace(/^\[|\]$/g, ""), port });
  return {
    tenant: Object.freeze({ id, slug, region, schemaVersion, settings: settingsOf(wire.settings) }),
    state: stateOf(wire.state),
    channel: wire.channel,
    labels: wire.labels,
    isCopy: wire.isCopy,
    keys: [`id:${id}`, ...wire.claims.map((claim) => `${enumName(claim.kind)}:${claim.key}` as Key)],
    revision: wire.modRevision,
    database: wire.database,
    placement: wire.placementNumber,
    epoch: wire.epoch,
    credentialVersion: wire.credentialVersion,
    write: wire.write ? address(wire.write) : undefined,
    read: wire.read.map(address),
    changingPrimary: wire.changingPrimary,
    switching: wire.switching,
    serverCa: shared(wire.serverCaPem),
    external: wire.external,
  };
}
