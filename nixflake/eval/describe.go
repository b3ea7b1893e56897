package eval

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/nixflake/nixstore"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// description is the answer of the function describe.
type description struct {
	kind
	VM *describedVM
}

type describedVM struct {
	System string
	// Options are those of modules/core/deploy-options.nix.
	Options map[string]any
	Ignored []string
	// These are empty for a VM of another system. Config is also nil for a package that is a runner.
	Derivation, StorePath string
	Config                *nixflake.Config
	NeedsHugePages        bool
	Taps                  []struct{ ID, Link string }
	// TapScript is microvm.binScripts.tap-up, to which a guest may add the command that attaches a tap.
	TapScript string
	// These are added after the evaluation.
	BuildInputs, Warnings []string
}

// describe evaluates a path of attributes as the VM with a name. The VM is nil if the path has none.
func (e *evaluation) describe(ctx context.Context, name string, path []string) (kind, *blixardv1.FlakeVM, error) {
	// The sizes are not a part of the system.
	imports := e.request.GetImports()[name].GetPaths()
	replaced := []map[string]string{}
	for _, imported := range imports {
		replaced = append(replaced, map[string]string{"path": imported.Path, "image": imported.Image})
	}
	q := question{Function: "describe", Argument: map[string]any{"path": path, "system": e.system, "imports": replaced}}
	changes := e.request.GetInterfaceChanges()[name]
	maps.Copy(q.Argument, interfaceArguments(changes))

	var found description
	if !e.cache.get(q, &found) || e.lacksDerivation(ctx, found.VM) {
		// A name alone may also be a configuration that is not a VM.
		subject := path[len(path)-1]
		var err error
		found, err = compute(ctx, e.session, subject, q, func() (description, error) { return e.evaluateVM(ctx, subject, path, q) })
		if err != nil {
			return kind{}, nil, &describeError{error: err, subject: subject, argument: q.Argument}
		}
	}
	if found.VM == nil {
		return found.kind, nil, nil
	}

	flake := &blixardv1.Flake{Ref: e.ref, Attribute: attributeOf(path), Imports: imports, InterfaceChanges: changes}
	vm, err := found.VM.record(name, path[len(path)-1], flake)
	return found.kind, vm, err
}

// lacksDerivation reports whether the caller needs a derivation that a garbage collection has deleted.
func (e *evaluation) lacksDerivation(ctx context.Context, vm *describedVM) bool {
	if vm == nil || vm.Derivation == "" || e.request.GetDryRun() {
		return false
	}
	_, err := e.queryStore(ctx, "--check-validity", vm.Derivation)
	return err != nil
}

func (e *evaluation) queryStore(ctx context.Context, args ...string) (string, error) {
	return e.evaluator.Run(ctx, Command{What: "nix-store " + args[0], Program: "nix-store", Args: args})
}

// evaluateVM asks Nix for a description, completes it, and stores it.
func (e *evaluation) evaluateVM(ctx context.Context, subject string, path []string, q question) (description, error) {
	const attempts = 2 // no root protects the derivation between the two commands
	for attempt := 1; ; attempt++ {
		r, err := askNix[description](ctx, e.session, subject, q)
		if err != nil {
			return description{}, err
		}

		if vm := r.Value.VM; vm != nil && vm.System == e.system {
			isDerivation := nixstore.IsPath(vm.Derivation) && strings.HasSuffix(vm.Derivation, ".drv")
			if !isDerivation || !nixstore.IsPath(vm.StorePath) {
				return description{}, fmt.Errorf("the runner of %s is not a derivation", subject)
			}

			closure, err := e.queryStore(ctx, "--query", "--requisites", vm.Derivation)
			if err != nil && attempt < attempts {
				continue
			}
			if err != nil {
				return description{}, err
			}
			vm.BuildInputs = nixflake.Packages(strings.Fields(closure))
			vm.Warnings = r.warnings
		}

		if r.IsSameSource {
			e.cache.put(q, r.Value)
		}
		if r.IsSameSource && len(path) == 1 { // for a later command that skips this name
			e.cache.put(classification(path[0]), r.Value.kind)
		}
		return r.Value, nil
	}
}

// record completes flake, and returns the VM for the API. key is the name of its entry in blixard.vms.
func (d *describedVM) record(name, key string, flake *blixardv1.Flake) (*blixardv1.FlakeVM, error) {
	vm := &blixardv1.FlakeVM{
		Name:        name,
		Spec:        &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}},
		BuildInputs: d.BuildInputs,
		System:      d.System,
		Ignored:     d.Ignored,
		Warnings:    d.Warnings,
	}
	if err := setOptions(vm, option{path: "blixard.vms." + key, value: d.Options}); err != nil {
		return nil, err
	}
	if d.Derivation == "" {
		return vm, nil
	}

	config, err := d.Config.Record(flake.Imports)
	if err != nil {
		return nil, &Error{What: fmt.Sprintf("the VM %s: %v", name, err), Next: "correct the flake, or leave the VM out of a deploy with --skip " + advice.Word(name)}
	}
	if d.Config != nil {
		vm.WithoutPreStart = strings.TrimSpace(d.Config.PreStart) == ""
		vm.ReplacedImages = d.Config.ReplacedImages()
	}
	vm.NeedsHugePages = d.NeedsHugePages
	for _, tap := range d.Taps {
		isMoved := func(moved *blixardv1.MovedTap) bool { return moved.Tap == tap.ID }
		if slices.ContainsFunc(flake.InterfaceChanges.GetMovedTaps(), isMoved) { // it no longer leads to the host
			continue
		}
		vm.Taps = append(vm.Taps, &blixardv1.GuestTap{Id: tap.ID, Link: cmp.Or(tap.Link, bridgeInScript(d.TapScript, tap.ID))})
	}
	if d.Config != nil {
		vm.GuestInterfaces = d.Config.GuestInterfaces
		vm.StaticAddresses = d.Config.StaticAddresses
	}
	flake.Config = config
	flake.Derivation = d.Derivation
	flake.StorePath = d.StorePath
	return vm, nil
}
