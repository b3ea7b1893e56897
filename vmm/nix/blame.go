package nix

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/blixard/blixard/nixflake/eval"
)

// assignBlame returns the error of a rendered flake, or a better one if Blixard's modules don't work with its nixpkgs.
// The modules of a spec may use Blixard's options, so they can't be evaluated alone. Instead, the flake has an empty guest
// with Blixard's modules, and one without.
func (b *Builder) assignBlame(ctx context.Context, name, flake string, failure error) error {
	lacksResources := func(err error) bool { return ctx.Err() != nil || errors.Is(err, ErrMemory) || errors.Is(err, ErrFull) }
	evaluate := func(guest string) error {
		installable := fmt.Sprintf(`%s#nixosConfigurations."%s".blixardEmptyGuests.%s.config.microvm.declaredRunner`, pathRef(flake), name, guest)
		args := slices.Concat([]string{"path-info", "--derivation", installable}, flakeOptions, eval.DeterminateOptions)
		_, err := b.evaluationOutput(ctx, command{what: "the evaluation of an empty guest", program: b.tools.nix, args: args, dir: flake, memoryMiB: b.cfg.MemoryMiB})
		return err
	}

	if lacksResources(failure) {
		return failure
	}
	cause := evaluate("withModules")
	if cause == nil || lacksResources(cause) || evaluate("plain") != nil {
		return failure
	}

	const advice = "return to the previous lock of nixpkgs with 'blixard cluster pins update --lock FILE' and update the VM, or upgrade Blixard"
	return fmt.Errorf("%s; %s\n%w", eval.Blame(name), advice, cause)
}
