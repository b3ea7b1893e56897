package eval

import (
	"context"
	"fmt"
	"maps"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// documentOptions are the options of blixard.networks that are fields of NetworkDocument. The others are those of NetworkSpec.
var documentOptions = []string{"external", "labels"}

// readSummary adds what a flake declares besides its VMs to a summary.
func (e *evaluation) readSummary(ctx context.Context, summary *blixardv1.FlakeSummary) error {
	type answer struct {
		Project  string
		Networks map[string]any
	}
	found, err := ask[answer](ctx, e.session, "the flake", question{Function: "summary"})
	if err != nil {
		return err
	}

	summary.Project = found.Project
	for _, name := range slices.Sorted(maps.Keys(found.Networks)) {
		network, err := readNetwork(name, option{path: fmt.Sprintf("blixard.networks.%.80s", name), value: found.Networks[name]})
		if err != nil {
			return err
		}
		summary.Networks = append(summary.Networks, network)
	}
	return nil
}

// readNetwork returns the network of an entry in blixard.networks. The cluster checks its values.
func readNetwork(name string, entry option) (*blixardv1.NetworkDocument, error) {
	names, err := entry.attributeNames()
	if err != nil {
		return nil, err
	}

	network := &blixardv1.NetworkDocument{Name: name, Spec: &blixardv1.NetworkSpec{}}
	known := slices.Concat(documentOptions, optionsOf(network.Spec.ProtoReflect().Descriptor()))
	given := 0
	for _, name := range names {
		o := entry.attribute(name)
		if !slices.Contains(known, name) {
			return nil, o.unknown(known)
		}
		if o.value == nil {
			continue
		}

		target := network.Spec.ProtoReflect()
		if slices.Contains(documentOptions, name) {
			target = network.ProtoReflect()
		}
		if err := o.setField(target, name); err != nil {
			return nil, err
		}
		given++
	}

	if network.External && given > 1 {
		return nil, &Error{What: "a deploy does not change the external network " + entry.path, Next: "remove all its options except external"}
	}
	return network, nil
}

// interfaceArguments returns the arguments of modules/guest.nix for some changes, which may be nil. The networks and the
// addresses of moved taps are not a part of the system.
func interfaceArguments(changes *blixardv1.InterfaceChanges) map[string]any {
	taps := []string{}
	for _, moved := range changes.GetMovedTaps() {
		taps = append(taps, moved.Tap)
	}

	arguments := map[string]any{"movedTaps": taps, "ingress": nil}
	if ingress := changes.GetIngress(); ingress != nil {
		arguments["ingress"] = map[string]string{"mac": ingress.Mac, "cidr": ingress.Cidr}
	}
	return arguments
}
