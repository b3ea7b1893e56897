# Builds the page for flake.nix. The fetchers of nixpkgs need URLs in the lock file, which has none.
# So npm downloads each package by its name, and the hash in the lock file pins it.
{ lib, stdenv, runCommand, cacert, nodejs_26, src }:
let
  nodejs = nodejs_26;
  cpu = if stdenv.buildPlatform.isAarch64 then "arm64" else "x64";
  isNeeded = path: p: path != "" && lib.elem "linux" (p.os or [ "linux" ]) && lib.elem cpu (p.cpu or [ cpu ]);
  packages = lib.filterAttrs isNeeded (lib.importJSON ./package-lock.json).packages;

  fetch = path: p: runCommand "${baseNameOf path}-${p.version}.tgz"
    {
      nativeBuildInputs = [ nodejs cacert ];
      impureEnvVars = lib.fetchers.proxyImpureEnvVars;
      outputHash = p.integrity;
    } ''
    HOME=$TMPDIR npm pack --silent ${lib.last (lib.splitString "node_modules/" path)}@${p.version}
    mv ./*.tgz $out
  '';

  unpack = path: p: ''
    mkdir -p ${path}
    tar -xf ${fetch path p} -C ${path} --strip-components=1
  '';
in
runCommand "blixard-page" { nativeBuildInputs = [ nodejs ]; } ''
  export HOME=$TMPDIR
  mkdir source && cp -r --no-preserve=mode ${src}/{buf.yaml,proto,web} source
  cd source/web
  ${lib.concatStrings (lib.mapAttrsToList unpack packages)}
  npm rebuild --offline
  patchShebangs node_modules
  npm run build
  cp -r ../rpc/client/web/page/dist $out
''
