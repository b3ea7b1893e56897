import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

/** Starts a registry on the loopback, and returns the reference of its only image, which is unique and has no files. */
export async function serveImage() {
  const blobs = new Map<string, { mediaType: string; data: string }>();
  function add(kind: string, data: string, tag?: string) {
    const mediaType = `application/vnd.oci.image.${kind}`;
    const digest = `sha256:${createHash("sha256").update(data).digest("hex")}`;
    for (const name of [digest, tag ?? digest]) blobs.set(name, { mediaType, data });
    return { mediaType, digest, size: data.length };
  }
  const layer = add("layer.v1.tar", "\0".repeat(1024));
  const rootfs = { type: "layers", diff_ids: [layer.digest] };
  const config = add(
    "config.v1+json",
    JSON.stringify({ architecture: "amd64", os: "linux", author: randomUUID(), rootfs }),
  );
  add("manifest.v1+json", JSON.stringify({ schemaVersion: 2, config, layers: [layer] }), "1");

  const server = createServer(({ url = "" }, response) => {
    const blob = blobs.get(url.split("/").at(-1)!);
    response.setHeader("Content-Type", blob?.mediaType ?? "text/plain").end(blob?.data);
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}/empty:1`;
}
