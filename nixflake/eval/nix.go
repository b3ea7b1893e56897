package eval

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Flags are the flags of Nix that the user has given.
type Flags struct {
	// Overrides has a flake reference for each path of inputs, such as microvm/nixpkgs.
	Overrides map[string]string
	// Options has the name and the value of each --option, in their order.
	Options            [][2]string
	ShowTrace, Offline bool
}

// args returns the flags that each command accepts.
func (f Flags) args() (args []string) {
	for _, option := range f.Options {
		args = append(args, "--option", option[0], option[1])
	}
	if f.ShowTrace {
		args = append(args, "--show-trace")
	}
	if f.Offline {
		args = append(args, "--offline")
	}
	return args
}

// DeterminateOptions turn off two features of Determinate Nix. With lazy trees, a flake has no store path by which the cache
// could know its version, and a derivation may differ from that of another Nix. Each further core of an evaluation needs
// address space, which hosts limit. Any other Nix only prints a warning: see IsNoise.
var DeterminateOptions = []string{"--option", "lazy-trees", "false", "--option", "eval-cores", "1"}

// ownOptions are the settings on which the consent and the cache rely. The lock file has all inputs, so no registry is needed.
var ownOptions = slices.Concat(DeterminateOptions, []string{
	"--option", "accept-flake-config", "false",
	"--option", "eval-cache", "false",
	"--option", "pure-eval", "true",
	"--option", "use-registries", "false",
	"--option", "flake-registry", "",
	"--option", "warn-dirty", "false",
})

// nix is the program nix of Nix, Determinate Nix or Lix.
type nix struct {
	run   Run
	flags Flags
	// name is the first line of `nix --version`.
	name string
}

// findNix asks a Nix for its version, and checks that it applies the options among the flags.
func findNix(ctx context.Context, run Run, flags Flags) (nix, error) {
	version, err := run(ctx, Command{What: "the query for the version of Nix", Program: "nix", Args: []string{"--version"}})
	if err != nil {
		return nix{}, err
	}
	n := nix{run: run, flags: flags}
	n.name, _, _ = strings.Cut(version, "\n")

	for _, option := range flags.Options {
		if err := n.checkOption(ctx, option[0]); err != nil {
			return nix{}, err
		}
	}
	return n, nil
}

func (n nix) checkOption(ctx context.Context, name string) error {
	switch {
	case name == "store": // nix-store would not find the derivations
		return &Error{What: "--option store is not supported", Next: "set NIX_REMOTE, or store in nix.conf"}
	case slices.Contains(ownOptions, name):
		return &Error{What: "--option " + name + " is not supported, because Blixard sets it for a pure and repeatable evaluation", Next: "remove it"}
	}

	// Other commands only print a warning about an unknown setting, which the user would not see.
	what := "the check of --option " + name
	if _, err := n.run(ctx, n.command(what, "config", "show", "--", strings.TrimPrefix(name, "extra-"))); err != nil {
		return &Error{What: err.Error(), Next: "use a name that 'nix config show' lists"}
	}
	return nil
}

func (n nix) isLix() bool { return strings.Contains(n.name, "(Lix") }

// key returns the properties of this Nix that can change an answer.
func (n nix) key() string { return hashOf(n.name, n.flags.Options) }

func (n nix) command(what string, args ...string) Command {
	// The features come after the user's options, which may replace the list.
	features := []string{"--extra-experimental-features", "nix-command flakes", "--log-format", "raw"}
	return Command{What: what, Program: "nix", Args: slices.Concat(n.flags.args(), features, ownOptions, args), ShowsTrace: n.flags.ShowTrace}
}

// runJSON decodes the output of a command. The three kinds of Nix print different fields, so the caller names all that
// it needs. A dot separates the names of nested objects.
func (n nix) runJSON(ctx context.Context, c Command, result any, fields ...string) error {
	out, err := n.run(ctx, c)
	if err != nil {
		return err
	}

	var whole any
	for _, target := range []any{result, &whole} {
		if err := json.Unmarshal([]byte(out), target); err != nil {
			return fmt.Errorf("%s failed: %s has returned a value of the wrong type: %w", c.What, n.name, err)
		}
	}
	for _, field := range fields {
		if !hasField(whole, field) {
			return &Error{
				What: fmt.Sprintf("%s failed: %s has returned no field %s", c.What, n.name, field),
				Next: "use another version of Nix, and report this to Blixard",
			}
		}
	}
	return nil
}

func hasField(value any, field string) bool {
	for name := range strings.SplitSeq(field, ".") {
		object, _ := value.(map[string]any)
		value = object[name]
	}
	return value != nil && value != ""
}

// tree is the source of a flake in the store, without its inputs.
type tree struct {
	StorePath, Hash string
	// Dir is the directory of the flake.nix in the source.
	Dir string
}

// prefetch copies the newest version of a source to the store.
func (n nix) prefetch(ctx context.Context, what, url string) (source tree, _ error) {
	args := []string{"flake", "prefetch", "--json", url}
	if !n.flags.Offline {
		args = append(args, "--refresh")
	}
	err := n.runJSON(ctx, n.command(what, args...), &source, "storePath", "hash")
	source.Dir = dirOf(url)
	return source, err
}
