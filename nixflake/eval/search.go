package eval

import (
	"context"
	"errors"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// search reads the names at the top level of a flake, and returns them and those that it has left unread.
//
// Even the question whether a configuration is a VM takes seconds. So the search for the VMs of --only widens in
// steps, and ends when all are found. A VM counts as missing only after the last step, because --prune deletes it then.
func (e *evaluation) search(ctx context.Context, flake index) (entries map[string]topLevel, unread []string, _ error) {
	entries = map[string]topLevel{}
	unread = slices.Compact(slices.Sorted(slices.Values(slices.Concat(flake.Declared, flake.Configurations))))
	read := func(isDue func(name string) bool) error {
		names := slices.DeleteFunc(slices.Clone(unread), func(name string) bool { return !isDue(name) })
		unread = slices.DeleteFunc(unread, isDue)
		found, err := each(ctx, names, func(ctx context.Context, name string) (topLevel, error) {
			return e.readTopLevel(ctx, name, slices.Contains(flake.Declared, name))
		})
		for i, name := range names {
			entries[name] = found[i]
		}
		return err
	}

	selection := e.request.GetSelection()
	everything := func(string) bool { return true }
	if len(selection.GetOnly()) == 0 {
		err := read(everything)
		return entries, unread, err
	}

	// First come the names themselves, and the hosts that are known to list them. The others of blixard.vms cost nothing.
	expected := slices.Concat(flake.Declared, selection.Only, []string{selection.Host})
	for _, name := range selection.Only {
		expected = append(expected, hostOf(selection.Deployed[name]))
	}
	if err := read(func(name string) bool { return slices.Contains(expected, name) }); err != nil {
		return nil, nil, err
	}
	isUnexpected := func(name string) bool {
		isListedBy := func(host string) bool { return slices.Contains(entries[host].Hosted, name) }
		return !entries[name].IsGuest && !isListedBy(selection.Host) && !isListedBy(hostOf(selection.Deployed[name]))
	}
	if !slices.ContainsFunc(selection.Only, isUnexpected) {
		return entries, unread, nil
	}

	// Several hosts may list a new VM, so all are read. A configuration that was deployed as a VM is hardly a host.
	mayBeHost := func(name string) bool {
		attribute := selection.Deployed[name]
		return attribute == "" || hostOf(attribute) != "" || !DefinedIn(attribute, name)
	}
	if err := read(mayBeHost); err != nil {
		return nil, nil, err
	}
	known := slices.Clone(flake.Declared)
	for _, entry := range entries {
		known = append(known, entry.Hosted...)
	}
	isMissing := func(name string) bool { return !entries[name].IsGuest && !slices.Contains(known, name) }
	if !slices.ContainsFunc(selection.Only, isMissing) {
		return entries, unread, nil
	}

	err := read(everything)
	return entries, unread, err
}

// presumedVMs returns the names that count as skipped VMs because an unread configuration may define them: the existing
// VMs of those configurations, the names of --skip, and the dependencies of the selected VMs.
func (e *evaluation) presumedVMs(selected []*blixardv1.FlakeVM, unread []string) (names []string) {
	if len(unread) == 0 {
		return nil
	}

	selection := e.request.GetSelection()
	for name, attribute := range selection.Deployed {
		if slices.ContainsFunc(unread, func(configuration string) bool { return DefinedIn(attribute, configuration) }) {
			names = append(names, name)
		}
	}
	names = append(names, selection.Skip...)
	for _, vm := range selected {
		for _, dependency := range vm.DependsOn {
			names = append(names, dependency.Name)
		}
	}
	return slices.DeleteFunc(names, e.selects)
}

// classification asks for a kind. With names in only, the kind has details only about those.
func classification(name string, only ...string) question {
	return question{Function: "classify", Argument: map[string]any{"name": name, "only": append([]string{}, only...)}}
}

func (e *evaluation) classify(ctx context.Context, name string) (found kind, _ error) {
	if e.cache.get(classification(name), &found) {
		return found, nil
	}
	return ask[kind](ctx, e.session, "nixosConfigurations."+name, classification(name, e.request.GetSelection().GetOnly()...))
}

// classifyLeniently is classify, but returns what remains known of a configuration that can't be evaluated.
func (e *evaluation) classifyLeniently(ctx context.Context, name string) (topLevel, error) {
	found, err := e.classify(ctx, name)
	if _, isRefusal := errors.AsType[*Error](err); err == nil || isRefusal {
		return topLevel{kind: found}, err
	}
	return e.readBroken(ctx, name, err)
}

// topLevel is what a name in blixard.vms or nixosConfigurations stands for.
type topLevel struct {
	kind
	// vm is set for a selected VM.
	vm     *blixardv1.FlakeVM
	broken *blixardv1.BrokenConfiguration
}

// describeTopLevel evaluates the VM with a name, if the name stands for one.
func (e *evaluation) describeTopLevel(ctx context.Context, name string) (topLevel, error) {
	described, vm, err := e.describe(ctx, name, []string{name})
	return topLevel{kind: described, vm: vm}, err
}

// readTopLevel evaluates a name as far as the selection needs it.
func (e *evaluation) readTopLevel(ctx context.Context, name string, isDeclared bool) (found topLevel, err error) {
	isSelectedHost := name == e.request.GetSelection().GetHost()
	switch {
	case !isSelectedHost && e.selects(name):
		found, err = e.describeTopLevel(ctx, name)
	case !isSelectedHost && isDeclared:
		return topLevel{kind: kind{IsGuest: true}}, nil
	default:
		found.kind, err = e.classify(ctx, name)
	}

	_, isRefusal := errors.AsType[*Error](err)
	if err == nil || isDeclared {
		return found, err
	}
	if isRefusal || ctx.Err() != nil {
		return found, err
	}
	return e.readBroken(ctx, name, err)
}

// readBroken finds out whether a configuration that has failed is a selected VM, and then returns that failure.
func (e *evaluation) readBroken(ctx context.Context, name string, failure error) (topLevel, error) {
	type brokenKind struct {
		kind
		System string
	}
	q := question{Function: "classifyBroken", Argument: map[string]any{"name": name}}
	found, err := ask[brokenKind](ctx, e.session, "nixosConfigurations."+name, q)
	if ctx.Err() != nil {
		return topLevel{}, failure
	}
	if found.IsGuest && found.System == e.system && e.selects(name) {
		return topLevel{}, failure
	}

	broken := &blixardv1.BrokenConfiguration{Name: name, Error: strings.ToValidUTF8(failure.Error(), "?"), MayHaveVms: err != nil}
	return topLevel{kind: found.kind, broken: broken}, nil
}
