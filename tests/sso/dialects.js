// Makes oidc-provider differ from the standard as other providers do. Each function may change a response's body, and
// returns the description of an error to send instead.
import { createHash } from "node:crypto";

/**
 * @typedef {object} Exchange
 * @property {string} route "device_authorization" or "token".
 * @property {Record<string, unknown>} form
 * @property {boolean} hasHeader Whether the request has an Authorization header.
 * @property {Record<string, unknown>} body
 */

/** PKCE challenges by device code. */
const challenges = new Map();

/** @type {Record<string, (exchange: Exchange) => string | undefined>} */
export const dialects = {
  okta({ route, form, hasHeader }) {
    // oidc-provider itself adds client_id to the form of a device authorization.
    if (route === "token" && hasHeader && form.client_id) return "the client is named twice";
  },
  keycloak({ route, form, body }) {
    if (route === "device_authorization") {
      if (form.code_challenge_method !== "S256") return "Missing parameter: code_challenge_method";
      challenges.set(body.device_code, form.code_challenge);
    }
    const hash = createHash("sha256").update(String(form.code_verifier)).digest("base64url");
    if (form.device_code && challenges.get(form.device_code) !== hash) return "PKCE verification failed";
  },
  google({ form, body }) {
    if (!form.client_id || !form.client_secret) return "the form lacks client_id or client_secret";
    body.verification_url = body.verification_uri;
    delete body.verification_uri;
    delete body.verification_uri_complete;
  },
  entra({ route, form, hasHeader }) {
    const isDevice = route === "device_authorization" || form.device_code;
    if (isDevice && (hasHeader || form.client_secret)) return "AADSTS700025: the client is public\r\nTrace ID: 1";
  },
};
