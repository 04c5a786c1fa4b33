// Starts the example with this process's variables, and loads one tenant until stdin closes. The last line is the result.
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { positive } from "../../dist/config.js";
import { Load } from "../load.mjs";
import { PACKAGE, serve } from "../support.mjs";

const [host, clients = "8"] = process.argv.slice(2);
if (!host) throw new Error("name one of the tenant's domains: scripts/clients/node.sh load HOST [CLIENTS]");
const count = positive("CLIENTS", Number(clients));
const { child, url } = await serve(join(PACKAGE, "example/dist/main.js"), {});
try {
  const load = new Load();
  const admitted = await load.addExample(url, host, count);
  console.log("loading");
  await text(process.stdin);
  await load.stop();
  const { requests, failures, longestMs } = load;
  console.log(JSON.stringify({ requests, admitted: admitted.length, failures, longestMs }));
} finally {
  await child.stop();
}
