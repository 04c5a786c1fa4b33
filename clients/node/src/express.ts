// Middleware for Express and Connect.
import type { IncomingMessage, ServerResponse } from "node:http";
import { storage } from "./context";
import { ReeveError } from "./errors";
import { bindListeners } from "./listeners";
import type { Reeve } from "./reeve";
import { type SelectOptions, tenantSelector } from "./select";

type Next = (error?: unknown) => void;

/** Makes the request's tenant the current one for the handlers after it, or answers with the reason why not. */
export function tenantMiddleware(reeve: Reeve, options?: SelectOptions) {
  const select = tenantSelector(reeve, options);
  return (request: IncomingMessage, response: ServerResponse, next: Next): void => {
    bindListeners(request);
    bindListeners(response);
    select(request).then(
      (tenant) => storage.run({ tenant }, next),
      (error: unknown) => tenantErrors(error, request, response, next),
    );
  };
}

/** An error handler that answers for a `ReeveError` from a query, and passes on other errors. */
export function tenantErrors(error: unknown, _request: IncomingMessage, response: ServerResponse, next: Next): void {
  // A 500 is a bug in the service, which Express then logs.
  if (!(error instanceof ReeveError) || error.status === 500 || response.headersSent) {
    next(error);
    return;
  }
  const { headers, body } = error.problem();
  response.writeHead(error.status, headers).end(JSON.stringify(body));
}
