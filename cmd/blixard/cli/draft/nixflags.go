package draft

import (
	"fmt"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake/eval"
)

// NixFlags are the flags of Nix itself, for each command that evaluates a flake. A host can't get them, so with any of
// them the Nix of this machine also evaluates a remote flake.
type NixFlags struct {
	OverrideInput pairs `sep:"none" placeholder:"NAME REF" help:"Replace an input of the flake, and leave its flake.lock as it is. Repeatable."`
	Option        pairs `sep:"none" placeholder:"NAME VALUE" help:"Setting for the Nix of this machine; builds on hosts don't get it. Repeatable."`
	ShowTrace     bool  `help:"Show the whole trace of a failed evaluation."`
	Offline       bool  `help:"Evaluate with the inputs that this machine has already downloaded."`

	// Blixard always behaves like this.
	Refresh          bool `hidden:""`
	NoWriteLockFile  bool `hidden:""`
	NoUpdateLockFile bool `hidden:""`
}

// pairs are the values of a repeatable flag with two arguments.
type pairs [][2]string

// Decode implements kong.MapperValue.
func (p *pairs) Decode(ctx *kong.DecodeContext) error {
	var pair [2]string
	for i := range pair {
		if ctx.Scan.PopValueInto("argument", &pair[i]) != nil {
			return fmt.Errorf("it needs two arguments, %s", ctx.Value.Tag.PlaceHolder)
		}
	}
	*p = append(*p, pair)
	return nil
}

// firstGiven returns the name of a flag that changes an evaluation, or "".
func (n NixFlags) firstGiven() string {
	switch {
	case len(n.OverrideInput) > 0:
		return "--override-input"
	case len(n.Option) > 0:
		return "--option"
	case n.ShowTrace:
		return "--show-trace"
	case n.Offline:
		return "--offline"
	}
	return ""
}

// CheckUnused returns an error if a command that evaluates no flake has one of the flags.
func (n NixFlags) CheckUnused() error {
	if flag := n.firstGiven(); flag != "" {
		return &failure.Failure{Code: failure.ExitUsage, What: flag + " is for flakes, and this command evaluates none", Next: "name a flake, or remove the flag"}
	}
	return nil
}

// ApplyTo gives the flags to drafts, at least one of which must need an evaluation.
func (n NixFlags) ApplyTo(drafts ...*VM) error {
	if !slices.ContainsFunc(drafts, (*VM).needsEvaluation) {
		return n.CheckUnused()
	}
	for _, d := range drafts {
		d.FlakeOptions.NixFlags = n
	}
	return nil
}

func (n NixFlags) forEvaluator() (eval.Flags, error) {
	flags := eval.Flags{Overrides: map[string]string{}, Options: n.Option, ShowTrace: n.ShowTrace, Offline: n.Offline}
	for _, override := range n.OverrideInput {
		input := override[0]
		ref := override[1]
		if err := CheckFlakeRef(ref); err != nil {
			return eval.Flags{}, err
		}
		if ref == "" { // as from an unset variable
			return eval.Flags{}, failure.Usagef("--override-input %s has an empty reference", input)
		}
		if err := checkFlakeRef("--override-input "+input+" "+ref, ref); err != nil {
			return eval.Flags{}, err
		}
		flags.Overrides[input] = ref // as in Nix, the last one counts
	}
	return flags, nil
}

// The remedies for several flags of Nix.
const (
	editLockFirst = "Blixard uses the flake.lock as it is: run 'nix flake update' first, or use --override-input NAME REF"
	useOption     = "the hosts build with their own settings; --build-here with --option NAME VALUE builds with yours"
)

// refusedNixFlags has the reason and the remedy for other common flags of Nix and of nixos-rebuild.
var refusedNixFlags = map[string]string{
	"--impure":              "Blixard evaluates purely, so that a cached result is right: pass outside files as an input, with --override-input NAME PATH",
	"--accept-flake-config": "Blixard does not apply the nixConfig of a flake: use --option NAME VALUE, or nix.conf on the hosts",
	"-L":                    "the log of a build is always kept: 'blixard logs --build NAME' shows it",
	"--print-build-logs":    "the log of a build is always kept: 'blixard logs --build NAME' shows it",

	"--update-input": editLockFirst, "--recreate-lock-file": editLockFirst, "--commit-lock-file": editLockFirst,
	"--reference-lock-file": editLockFirst, "--inputs-from": editLockFirst, "--override-flake": editLockFirst,

	"-j": useOption, "--max-jobs": useOption, "--cores": useOption, "--builders": useOption, "--keep-going": useOption,
	"--substituters": useOption, "--extra-substituters": useOption, "--fallback": useOption,

	"--extra-experimental-features": "Blixard enables nix-command and flakes itself; for others, use --option extra-experimental-features NAMES",
}

// ExplainNixFlag returns why a command with NixFlags lacks another flag of Nix, or nil.
func ExplainNixFlag(flag string) *failure.Failure {
	next := refusedNixFlags[flag]
	if next == "" {
		return nil
	}
	return &failure.Failure{Code: failure.ExitUsage, What: "Blixard does not support the flag " + flag + " of Nix", Next: next}
}
