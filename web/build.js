// Bundles the page into the directory that rpc/client/web embeds, with the licences of the libraries in it.
import { build } from "esbuild";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";

const outdir = "../rpc/client/web/page/dist";
const read = (path) => readFileSync(path, "utf8");

rmSync(outdir, { recursive: true, force: true });
const { metafile } = await build({
  entryPoints: ["src/main.tsx", "src/style.css", "src/index.html", "src/icon.svg"],
  loader: { ".html": "copy", ".svg": "copy" },
  outdir,
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: "es2022",
  metafile: true,
});

const libraries = new Map(); // the bundled files, by the directory of their package
for (const file of Object.keys(metafile.inputs).sort()) {
  const directory = file.match(/.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0];
  if (directory) libraries.set(directory, [...(libraries.get(directory) ?? []), file]);
}
const notices = [...libraries].map(([directory, files]) => notice(directory, files));
// Some packages only refer to the Apache License. TypeScript's package has its text.
notices.push(licenceFile("node_modules/typescript"));
writeFileSync(`${outdir}/licenses.txt`, notices.join(`\n${"-".repeat(80)}\n\n`));

function licenceFile(directory) {
  const name = readdirSync(directory).find((name) => /^licen[cs]e/i.test(name));
  return name && read(`${directory}/${name}`);
}

/** Returns the licence file of a package, or else the copyright headers of its files. */
function notice(directory, files) {
  const { name, version, license } = JSON.parse(read(`${directory}/package.json`));
  const headers = files.flatMap(
    (file) => read(file).match(/^\/\/ Copyright[^]*?(the License|above license)\.\n(?!\/\/ You may)/)?.[0] ?? [],
  );
  const text = licenceFile(directory) ?? [...new Set(headers)].join("\n").replace(/^\/\/ ?/gm, "");
  if (!text) throw new Error(`${name} has no licence text`);
  return `${name} ${version} (${license})\n\n${text}`;
}
