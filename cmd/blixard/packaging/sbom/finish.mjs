// Reads Syft's SBOM from standard input, and prints it without the parts that differ between two runs.
import { readFileSync } from "node:fs";

const sbom = JSON.parse(readFileSync(0, "utf8"));

// Syft also succeeds if it can't read a program or the lock file.
for (const kind of ["golang", "npm"]) {
  if (!sbom.components?.some((component) => component.purl?.startsWith(`pkg:${kind}/`))) {
    throw new Error(`the SBOM lists no ${kind} package`);
  }
}

delete sbom.serialNumber; // random, and optional
sbom.metadata.timestamp = new Date(process.env.SOURCE_DATE_EPOCH * 1000).toISOString();

const blixard = sbom.metadata.component;
blixard["bom-ref"] = blixard.name; // Syft's is a hash of the temporary directory
blixard.type = "application";

// Blixard's own Go module and npm package don't record a version.
for (const component of sbom.components) {
  if (["github.com/blixard/blixard", "blixard-web"].includes(component.name)) component.version = blixard.version;
}

console.log(JSON.stringify(sbom, null, 2));
