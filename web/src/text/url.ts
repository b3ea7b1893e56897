const dnsName = /^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$/i;
const ipv6Address = /^[0-9a-f]*:[0-9a-f:]+$/i;

/**
 * Returns the URL of a service, or undefined unless the host is only a name or an address.
 * Hosts come from specs and from other machines, which must not choose a scheme, a user or a path.
 */
export function serviceURL(scheme: "http" | "https", host: string, port?: number) {
  const suffix = port ? `:${port}` : "";
  if (dnsName.test(host)) return `${scheme}://${host}${suffix}`;
  if (ipv6Address.test(host)) return `${scheme}://[${host}]${suffix}`;
  return undefined;
}
