// Compiles the package into dist/, with the repository's protos as JSON.
import { execFileSync } from "node:child_process";
import { rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { execPath } from "node:process";
import { fileURLToPath, URL } from "node:url";
import protobuf from "protobufjs";

const here = (path) => fileURLToPath(new URL(path, import.meta.url));

rmSync(here("dist"), { recursive: true, force: true });
const tsc = createRequire(import.meta.url).resolve("typescript/bin/tsc");
execFileSync(execPath, [tsc, "--project", here("tsconfig.json")], { stdio: "inherit" });

const root = new protobuf.Root();
root.resolvePath = (_, file) => here(`../../proto/${file}`);
root.loadSync(["access", "ca", "operation", "resolver", "tenant"].map((name) => `reeve/v1/${name}.proto`));
// The parts of google.rpc that carry an error's reason.
const errors = `syntax = "proto3"; package google.rpc;
  message Status { repeated Detail details = 3; }
  message Detail { string type_url = 1; bytes value = 2; }
  message ErrorInfo { string reason = 1; map<string, string> metadata = 3; }`;
protobuf.parse(errors, root);
writeFileSync(here("dist/registry/protos.json"), JSON.stringify(root.toJSON()));
