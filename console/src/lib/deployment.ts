/** A value that the broker wrote into index.html. Unit tests have no document. */
function meta(name: string): string {
  return globalThis.document?.querySelector<HTMLMetaElement>(`meta[name=${name}]`)?.content ?? "";
}

/** The path prefix, without a trailing slash. The router and the API client add it; other URLs must. */
export const PREFIX = meta("root").slice(0, -1);

/** Where single sign-on starts, or empty if it is off. */
export const SSO_URL = meta("sso");
