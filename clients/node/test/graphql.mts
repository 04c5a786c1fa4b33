// A client for GraphQL subscriptions that can set headers.
import { type Client, createClient } from "graphql-ws";
import { WebSocket } from "ws";

export function graphqlClient(url: string, headers: Record<string, string>): Client {
  class WithHeaders extends WebSocket {
    constructor(address: string, protocol: string) {
      super(address, protocol, { headers });
    }
  }
  return createClient({ url: `${url.replace("http", "ws")}/graphql`, webSocketImpl: WithHeaders, retryAttempts: 0 });
}
