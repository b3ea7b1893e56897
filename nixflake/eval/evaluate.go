package eval

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Query selects the VMs to evaluate.
type Query struct {
	// System is that of the hosts, such as x86_64-linux.
	System string
	// Request is as for a host. Its fields ref and require are not used. Unless it is a dry run, the store has all
	// derivations of the result.
	Request *blixardv1.EvaluateFlakeRequest
}

// Result is an evaluated flake.
type Result struct {
	Summary *blixardv1.FlakeSummary
	// VMs are sorted by their names.
	VMs []*blixardv1.FlakeVM
}

// evaluation is the state of one call of Evaluate.
type evaluation struct {
	*session
	system  string
	request *blixardv1.EvaluateFlakeRequest
}

// index is the answer of the function of that name.
type index struct {
	Project                           string
	Declared, Configurations, Ignored []string
}

// kind tells whether a NixOS configuration is a VM, or hosts some.
type kind struct {
	IsGuest bool
	// IsHost means that the configuration has the host module of microvm.nix.
	IsHost bool
	// Hosted has the names in microvm.vms, and Autostarted the other ones in microvm.autostart.
	Hosted, Autostarted []string
	// Namesakes are those of Hosted for whose name the flake has another system at its top level.
	Namesakes []string
	// Ignored has FlakeVM.ignored by the names in Hosted.
	Ignored map[string][]string
}

func (k kind) lists(name string) bool {
	return slices.Contains(k.Hosted, name) || slices.Contains(k.Autostarted, name)
}

// Evaluate returns the VMs that a query selects. A selected VM that can't be evaluated is an error.
func (f *Flake) Evaluate(ctx context.Context, q Query) (*Result, error) {
	e := &evaluation{session: f.newSession(ctx), system: q.System, request: q.Request}
	defer e.close()

	summary := &blixardv1.FlakeSummary{Ref: f.ref, System: q.System}
	for _, name := range f.nixConfig {
		summary.Ignored = append(summary.Ignored, "nixConfig."+name)
	}
	result := &Result{Summary: summary}

	var err error
	switch {
	case q.Request.GetOnlySummary():
		err = e.readSummary(ctx, summary)
		if err == nil && len(q.Request.HostQueries) > 0 {
			summary.HostReport, err = e.readHosts(ctx)
		}
	case len(q.Request.GetAttributes()) > 0:
		result.VMs, err = e.findNamed(ctx)
	default:
		err = e.findAll(ctx, result)
	}
	if err != nil {
		return nil, e.assignBlame(ctx, err)
	}

	slices.SortFunc(result.VMs, func(a, b *blixardv1.FlakeVM) int { return cmp.Compare(a.Name, b.Name) })
	return result, nil
}

// each calls work for all names at once, and returns the results in their order. The first error ends the others.
func each[T any](ctx context.Context, names []string, work func(context.Context, string) (T, error)) ([]T, error) {
	const maxWaiting = 256 // a flake may have any number of names
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxWaiting)

	results := make([]T, len(names))
	for i, name := range names {
		group.Go(func() (err error) {
			results[i], err = work(ctx, name)
			return err
		})
	}
	return results, group.Wait()
}

func (e *evaluation) selects(name string) bool {
	selection := e.request.GetSelection()
	isListed := len(selection.GetOnly()) == 0 || slices.Contains(selection.GetOnly(), name)
	return isListed && !slices.Contains(selection.GetSkip(), name)
}

func (e *evaluation) readIndex(ctx context.Context) (index, error) {
	return ask[index](ctx, e.session, "the flake", question{Function: "index"})
}

// findAll adds all VMs of the flake to a result.
func (e *evaluation) findAll(ctx context.Context, result *Result) error {
	flake, err := e.readIndex(ctx)
	if err != nil {
		return err
	}
	summary := result.Summary
	summary.Project = flake.Project
	summary.Ignored = append(summary.Ignored, flake.Ignored...)

	if host := e.request.GetSelection().GetHost(); host != "" {
		flake, err = e.narrowTo(ctx, flake, host)
		if err != nil {
			return err
		}
	}

	entries, unread, err := e.search(ctx, flake)
	if err != nil {
		return err
	}
	if err := e.checkAutostarted(summary, flake, entries); err != nil {
		return err
	}
	names := slices.Sorted(maps.Keys(entries))

	isGuest := map[string]bool{}
	var overruled []string
	for _, name := range names {
		entry := entries[name]
		if entry.vm != nil {
			isHosted, err := e.prefersHosted(name, entries)
			if err != nil {
				return err
			}
			if isHosted {
				overruled = append(overruled, name)
				continue
			}
		}

		isGuest[name] = entry.IsGuest
		if entry.vm != nil {
			result.VMs = append(result.VMs, entry.vm)
		} else if entry.IsGuest {
			summary.Skipped = append(summary.Skipped, name)
		}
		if entry.broken != nil {
			summary.Broken = append(summary.Broken, entry.broken)
		}
	}

	// A host may list a VM of nixosConfigurations again, and blixard.vms may have only the options of a package.
	hostsOf := map[string][]string{}
	for _, host := range names {
		entry := entries[host]
		for _, vm := range result.VMs {
			vm.Ignored = append(vm.Ignored, entry.Ignored[vm.Name]...)
			if slices.Contains(entry.Namesakes, vm.Name) {
				vm.Ignored = append(vm.Ignored, attributeOf(hostedPath(host, vm.Name)))
			}
		}
		for _, name := range entry.Hosted {
			if !isGuest[name] {
				hostsOf[name] = append(hostsOf[name], host)
			}
		}
	}
	paths := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(hostsOf)) {
		host, err := e.chooseHost(name, hostsOf[name])
		if err != nil {
			return err
		}
		paths[name] = hostedPath(host, name)
	}
	for _, name := range flake.Declared {
		if !isGuest[name] && paths[name] == nil {
			paths[name] = e.packagePath(name)
		}
	}

	if err := e.addVMsAt(ctx, result, paths); err != nil {
		return err
	}
	for _, vm := range result.VMs {
		if slices.Contains(overruled, vm.Name) {
			vm.Warnings = append(vm.Warnings, "the system is that of "+vm.Spec.GetFlake().Attribute+", although the flake has another one with this name")
		}
		for _, host := range hostsOf[vm.Name] {
			if other := hostedPath(host, vm.Name); !slices.Equal(other, paths[vm.Name]) {
				vm.Ignored = append(vm.Ignored, attributeOf(other))
			}
		}
	}

	summary.Skipped = append(summary.Skipped, e.presumedVMs(result.VMs, unread)...)
	summary.Skipped = slices.Compact(slices.Sorted(slices.Values(summary.Skipped)))

	if len(result.VMs)+len(summary.Skipped) == 0 {
		q := question{Function: "runners", Argument: map[string]any{"system": e.system}}
		summary.Runners, _ = ask[[]string](ctx, e.session, "the packages", q) // they are only advice, and any package may be broken
	}
	return e.checkRequested(result)
}

// narrowTo reduces an index to a host and the VMs that it lists.
func (e *evaluation) narrowTo(ctx context.Context, flake index, host string) (index, error) {
	const next = "name a host after the '#', or select a VM with --only NAME"
	if !slices.Contains(flake.Configurations, host) {
		return index{}, &Error{What: "the flake has no nixosConfigurations." + host, Next: next}
	}
	found, err := e.classifyLeniently(ctx, host)
	if err != nil {
		return index{}, err
	}
	if found.broken.GetMayHaveVms() {
		return index{}, errors.New(found.broken.Error)
	}
	if len(found.Hosted)+len(found.Autostarted) == 0 {
		return index{}, &Error{What: "nixosConfigurations." + host + " has no microvm.vms, and no names in microvm.autostart", Next: next}
	}

	isUnlisted := func(name string) bool { return !found.lists(name) }
	flake.Declared = slices.DeleteFunc(flake.Declared, isUnlisted)
	flake.Configurations = append(slices.DeleteFunc(flake.Configurations, isUnlisted), host)
	return flake, nil
}

// checkAutostarted refuses a name in microvm.autostart of the selected host for which the flake has no system, unless the
// name is skipped. The command `microvm -c` can install a VM from any flake.
func (e *evaluation) checkAutostarted(summary *blixardv1.FlakeSummary, flake index, entries map[string]topLevel) error {
	host := e.request.GetSelection().GetHost()
	for _, name := range entries[host].Autostarted {
		if !e.selects(name) {
			summary.Skipped = append(summary.Skipped, name)
			continue
		}

		entry := entries[name]
		if !entry.IsGuest && entry.broken == nil && !slices.Contains(flake.Declared, name) {
			return &Error{
				What: fmt.Sprintf("microvm.autostart of %s names %s, and the flake has no such VM in nixosConfigurations", host, name),
				Next: fmt.Sprintf("add --skip %s, and deploy that VM from the flake that the file %s on the host names",
					advice.Word(name), advice.Word("/var/lib/microvms/"+name+"/flake")),
			}
		}
	}
	return nil
}

// prefersHosted reports whether the microvm.vms of a host define a VM, although the top level of the flake has one with
// its name. As in chooseHost, an existing VM never gets the other definition.
func (e *evaluation) prefersHosted(name string, entries map[string]topLevel) (bool, error) {
	selection := e.request.GetSelection()
	attribute, exists := selection.GetDeployed()[name]
	earlier := hostOf(attribute)
	refuse := func(origin, other string) (bool, error) {
		return false, &Error{
			What: fmt.Sprintf("the VM %s was deployed from %s, and the flake has another VM with the same name in %s", name, origin, other),
			Next: fmt.Sprintf("add --skip %s; if it is the same VM, run 'blixard vm update %[1]s --flake %s'", advice.Word(name), advice.Word("FLAKE#"+other)),
		}
	}

	switch selected := selection.GetHost(); {
	case earlier != "" && slices.Contains(entries[earlier].Hosted, name):
		return slices.Contains(entries[earlier].Namesakes, name), nil
	case !slices.Contains(entries[selected].Namesakes, name):
		if earlier != "" {
			return refuse("the host "+earlier, attributeOf([]string{name}))
		}
		return false, nil
	case exists:
		return refuse(cmp.Or(attribute, name), attributeOf(hostedPath(selected, name)))
	}
	return true, nil
}

// chooseHost returns which of the hosts that list a name defines the VM. Each of them has a VM with its own data, so an
// existing VM stays with the host from which it was deployed.
func (e *evaluation) chooseHost(name string, hosts []string) (string, error) {
	selection := e.request.GetSelection()
	if !e.selects(name) {
		return hosts[0], nil
	}

	earlier := hostOf(selection.GetDeployed()[name])
	switch {
	case slices.Contains(hosts, earlier):
		return earlier, nil
	case earlier != "":
		return "", &Error{
			What: fmt.Sprintf("the VM %s was deployed from the host %s of the flake, and %s has a VM with the same name", name, earlier, hosts[0]),
			Next: fmt.Sprintf("add --skip %s; 'blixard vm create OTHER-NAME --flake %s' adds that VM; "+
				"if it is the same VM, run 'blixard vm update %[1]s --flake %[2]s'",
				advice.Word(name), advice.Word("FLAKE#"+attributeOf(hostedPath(hosts[0], name)))),
		}
	case len(hosts) > 1:
		return "", &Error{
			What: severalHosts(name, hosts),
			Next: fmt.Sprintf("deploy the VMs of one host with 'blixard deploy %s', or add --skip %s", advice.Word("FLAKE#"+hosts[0]), advice.Word(name)),
		}
	}
	return hosts[0], nil
}

func severalHosts(name string, hosts []string) string {
	return fmt.Sprintf("several hosts of the flake have a VM named %s: %s", name, strings.Join(hosts, ", "))
}

func hostedPath(host, name string) []string {
	return []string{"nixosConfigurations", host, "config", "microvm", "vms", name}
}

func (e *evaluation) packagePath(name string) []string { return []string{"packages", e.system, name} }

// addVMsAt adds VMs to a result. paths has their attributes by their names.
func (e *evaluation) addVMsAt(ctx context.Context, result *Result, paths map[string][]string) error {
	var selected []string
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		if e.selects(name) {
			selected = append(selected, name)
		} else {
			result.Summary.Skipped = append(result.Summary.Skipped, name)
		}
	}

	vms, err := each(ctx, selected, func(ctx context.Context, name string) (*blixardv1.FlakeVM, error) {
		_, vm, err := e.describe(ctx, name, paths[name])
		if vm != nil || err != nil {
			return vm, err
		}

		// blixard.vms has only the options of this VM, and a broken host may have the rest.
		broken := result.Summary.Broken
		if i := slices.IndexFunc(broken, (*blixardv1.BrokenConfiguration).GetMayHaveVms); i >= 0 {
			return nil, errors.New(broken[i].Error)
		}
		return nil, e.notFound(name)
	})
	result.VMs = append(result.VMs, vms...)
	return err
}

// checkRequested returns the error of a broken configuration that may define a VM which the user has named.
func (e *evaluation) checkRequested(result *Result) error {
	for _, name := range e.request.GetSelection().GetOnly() {
		isFound := slices.ContainsFunc(result.VMs, func(vm *blixardv1.FlakeVM) bool { return vm.Name == name })
		if isFound || !e.selects(name) {
			continue
		}

		var suspect *blixardv1.BrokenConfiguration
		for _, broken := range result.Summary.Broken {
			isFirstSuspect := suspect == nil && broken.MayHaveVms
			if broken.Name == name || isFirstSuspect {
				suspect = broken
			}
		}
		if suspect != nil {
			return errors.New(suspect.Error)
		}
	}
	return nil
}

func (e *evaluation) notFound(attribute string) error {
	return &Error{
		What: fmt.Sprintf("the flake has no microVM %s for %s in blixard.vms, nixosConfigurations, microvm.vms or packages.%[2]s",
			attribute, e.system),
		Next: "correct the name; for one VM, --flake REF#ATTR names another attribute",
	}
}

// findNamed returns the VMs of Request.attributes.
func (e *evaluation) findNamed(ctx context.Context) ([]*blixardv1.FlakeVM, error) {
	attributes := e.request.Attributes
	return each(ctx, slices.Sorted(maps.Keys(attributes)), func(ctx context.Context, name string) (*blixardv1.FlakeVM, error) {
		attribute := cmp.Or(attributes[name], attributeOf([]string{name}))
		vm, err := e.findVM(ctx, name, pathOf(attribute))
		if err != nil {
			return nil, err
		}
		if vm == nil {
			return nil, e.notFound(attribute)
		}
		vm.Spec.GetFlake().Attribute = attribute
		return vm, nil
	})
}

// findVM returns the VM at a path, or nil. A path of one element may be in each of the usual outputs.
func (e *evaluation) findVM(ctx context.Context, name string, path []string) (*blixardv1.FlakeVM, error) {
	_, vm, err := e.describe(ctx, name, path)
	if vm != nil || err != nil || len(path) > 1 {
		return vm, err
	}

	flake, err := e.readIndex(ctx)
	if err != nil {
		return nil, err
	}
	type candidate struct {
		kind
		err error // matters only if no other place has the VM
	}
	hosts, _ := each(ctx, flake.Configurations, func(ctx context.Context, host string) (c candidate, _ error) {
		c.kind, c.err = e.classify(ctx, host)
		return c, nil
	})

	var firstFailure error
	var listing []string
	for i, host := range hosts {
		if slices.Contains(host.Hosted, path[0]) {
			listing = append(listing, flake.Configurations[i])
		}
		firstFailure = cmp.Or(firstFailure, host.err)
	}
	if len(listing) > 1 {
		return nil, &Error{What: severalHosts(path[0], listing), Next: "use the whole attribute of one, such as " + advice.Word(attributeOf(hostedPath(listing[0], path[0])))}
	}
	if len(listing) == 1 {
		_, vm, err := e.describe(ctx, name, hostedPath(listing[0], path[0]))
		return vm, err
	}

	_, vm, err = e.describe(ctx, name, e.packagePath(path[0]))
	if vm != nil || err != nil {
		return vm, err
	}
	return nil, firstFailure
}
