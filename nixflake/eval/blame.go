package eval

import (
	"context"
	"errors"
)

// describeError is the failure of a description. Only one that ends the whole evaluation is worth a search for its cause.
type describeError struct {
	error
	subject  string
	argument map[string]any
}

func (e *describeError) Unwrap() error { return e.error }

// assignBlame returns err, or a better error if a VM fails only with Blixard's modules. Those read options of a system
// that they don't own, so a new nixpkgs can break them, and the user would search the flake for the fault.
func (e *evaluation) assignBlame(ctx context.Context, err error) error {
	failed, isOfVM := errors.AsType[*describeError](err)
	_, hasRemedy := errors.AsType[*Error](err)
	if !isOfVM || hasRemedy || ctx.Err() != nil {
		return err
	}

	// The error of this question is the user's own, which err has too.
	works, _ := ask[bool](ctx, e.session, failed.subject+" without Blixard's modules", question{Function: "worksWithoutModules", Argument: failed.argument})
	if !works {
		return err
	}

	// A download may have caused the first failure.
	_, cause := ask[bool](ctx, e.session, failed.subject, question{Function: "tryWithModules", Argument: failed.argument})
	_, hasRemedy = errors.AsType[*Error](cause)
	if cause == nil || hasRemedy || ctx.Err() != nil {
		return err
	}
	return &Error{
		What: Blame(failed.subject) + "\n" + cause.Error(),
		Next: "return to the previous lock of nixpkgs (--override-input nixpkgs REF tries one), or upgrade Blixard",
	}
}

// Blame returns the message for a VM that fails only with Blixard's modules.
func Blame(vm string) string {
	return "the VM " + vm + " can't be evaluated, and the fault is Blixard's: its nixpkgs works without Blixard's modules, but not with them"
}
