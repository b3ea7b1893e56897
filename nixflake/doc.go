// Package nixflake turns a VM's spec into a flake that Nix can build.
//
// # The model
//
//	spec ──Render──► files ──nix build──► a microvm.nix runner
//
// Render is a pure function: the same arguments give the same bytes, so a hash of the files
// identifies the build. Render does no I/O. For a module that is an artifact, it returns only the
// digest, and the caller supplies the content.
//
// A NixOS spec becomes a flake that uses flake-parts:
//
//	flake.nix              inputs, and blixard.vms.NAME
//	flake.lock             the operator's pins, if any
//	modules/00-inline.nix  each inline module, numbered in the order of the spec
//	modules/01-file.nix    the same for a module that is an artifact
//	blixard-modules/...    Blixard's modules, unless the pins name another source
//
// The outputs are nixosConfigurations.NAME and the runner, packages.SYSTEM.NAME, for each of
// [Systems]. A user's own flake is not rendered: package eval lets Nix read it.
//
// # Code and data
//
// An inline module is code, and gets its own file. All other user input is data, and enters Nix only
// through escape.go. There it becomes a string, never a path literal, an identifier or an
// interpolation.
//
// # Identity
//
// [Identity] derives the values that a spec leaves unset (addresses, tap names, the machine id) from
// the VM's uid. So they are the same on every host and after every rebuild.
//
// Blixard's modules are embedded from modules/, which is also a flake of its own: see
// docs/spec/modules.md.
package nixflake
