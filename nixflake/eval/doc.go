// Package eval finds the VMs of a user's flake, and evaluates them to derivations. A client runs it for a local
// flake, and a host for a remote one.
//
// # The model
//
//	reference ──Open──► Flake ──Evaluate──► a spec and a derivation for each VM
//
// Nix reads the flake by the user's own reference, as in `nix build`. So this package has no rules about which files
// belong to a flake, and the derivations are those of `nix build` with Blixard's modules. Each question to the flake is
// `nix eval REF#. --apply` with a function of modules/user-flake.nix, in a process of its own.
//
// # Hosts
//
// A NixOS host may have units and networks around a VM, which no option of the guest shows. Reading them takes seconds, so
// only a request with host queries does that. Nix extracts the definitions of a host (modules/host-units.nix and
// host-networks.nix), and this package finds those that concern a VM. A failure is a part of the answer, and not an error.
//
// # Consent
//
// Every user of a machine can read its store. So Open proceeds in an order that copies nothing private before the user
// has agreed: the flake's own files, then its lock file as data, and only then anything that fetches an input. A lock
// file that lacks an input is refused, because Nix would fetch that input and all of its inputs unseen.
// An input of --override-input passes the same steps, after the consent to that input itself.
//
// # The cache
//
// A pure evaluation depends only on the locked attributes of the flake and its overrides, on Nix with its options, and on
// the question. So each answer is stored under a hash of those. An answer about a local flake is stored only if the
// process has read that very version. Failures are not stored, because a download or the memory may have caused them.
//
// # Three kinds of Nix
//
// Nix, Determinate Nix and Lix print different fields and messages. So each caller of runJSON names the fields that it
// needs, and the text of a message decides only what neither data nor an exit code can show.
package eval
