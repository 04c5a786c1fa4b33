// Prisma sends the batched queries of one tick in the context of the first, and merges equal `findUnique` calls.
import { storage } from "./context";
import { hasMethods, wrapMethod } from "./methods";
import { contextWithUser, currentUser } from "./user";

interface Request {
  transaction?: { kind?: string };
}

interface Internals {
  _requestHandler?: { dataloader?: { options?: unknown } };
}

/** Keeps users' batches apart, and sends each as its user. False if the client lacks the internals that this needs. */
export function batchByUser(client: object): boolean {
  const options = (client as Internals)._requestHandler?.dataloader?.options;
  if (!hasMethods(options, "batchBy", "singleLoader", "batchLoader")) return false;
  const users = new WeakMap<Request, string>();
  // Prisma calls it for each query, while the caller's context is still current.
  wrapMethod(options, "batchBy", (batchBy, request: Request) => {
    const key = batchBy(request) as string | undefined;
    const user = currentUser();
    if (user === undefined) return key;
    users.set(request, user);
    // The queries of `$transaction([…])` must stay in one batch.
    return key && request.transaction?.kind !== "batch" ? `${key} user:${user}` : key;
  });
  for (const loader of ["singleLoader", "batchLoader"]) {
    wrapMethod(options, loader, (load, requests: Request | Request[]) => {
      const all = Array.isArray(requests) ? requests : [requests];
      const [user, ...others] = new Set(all.map((request) => users.get(request)));
      if (user === undefined && !storage.getStore()?.user) return load(requests);
      return storage.run(contextWithUser(others.length === 0 ? user : undefined), load, requests);
    });
  }
  return true;
}
