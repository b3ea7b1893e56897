package draft

import (
	"cmp"
	"crypto/sha256"
	"net"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A guest with its own microvm.interfaces joins a network of the cluster in two ways: the network replaces a tap, or the
// guest gets one more interface for its domains. Both need another system, and both depend on the guest's configuration:
//
//	evaluate with the VM's changes ──► InterfacePlanner ──► evaluate again, if they differ ──► AttachInterfaces
//
// The cluster sees only ordinary interfaces with fixed addresses, so all its rules apply to them.

// SetInterfaceChanges sets the changes of a VM in a request, and reports whether it had others. changes may be nil.
func SetInterfaceChanges(req *blixardv1.EvaluateFlakeRequest, name string, changes *blixardv1.InterfaceChanges) (differs bool) {
	differs = !proto.Equal(req.InterfaceChanges[name], changes)
	if changes == nil {
		delete(req.InterfaceChanges, name)
		return differs
	}

	if req.InterfaceChanges == nil {
		req.InterfaceChanges = map[string]*blixardv1.InterfaceChanges{}
	}
	req.InterfaceChanges[name] = changes
	return differs
}

// evaluateWithInterfaces evaluates some drafts, and repeats that if their interfaces need other changes than req has.
func evaluateWithInterfaces(cli *cmdclient.Client, flake *Flake, req *blixardv1.EvaluateFlakeRequest, drafts []*VM) (*eval.Result, error) {
	result, err := flake.Evaluate(cli, req)
	if err != nil {
		return nil, err
	}

	differs := false
	for _, d := range drafts {
		i := slices.IndexFunc(result.VMs, func(vm *blixardv1.FlakeVM) bool { return vm.Name == d.Name })
		if i < 0 {
			continue // the caller reports that
		}

		planner := InterfacePlanner{Client: cli, Flake: flake, Moves: d.movedTaps}
		if err := planner.CheckTapsExist(result.VMs[i]); err != nil {
			return nil, err
		}
		changes, err := planner.Plan(result.VMs[i], d.Spec)
		if err != nil {
			return nil, err
		}
		differs = SetInterfaceChanges(req, d.Name, changes) || differs
	}

	if !differs {
		return result, nil
	}
	return flake.Evaluate(cli, req)
}

// InterfacePlanner chooses the InterfaceChanges of the VMs in a flake.
type InterfacePlanner struct {
	Client *cmdclient.Client
	Flake  *Flake
	// Moves are those of --move-tap. Each applies to all VMs with such a tap.
	Moves []*blixardv1.MovedTap
	// Declared has the networks that the command creates if they are missing, by their names.
	Declared map[string]*blixardv1.NetworkSpec
}

// movableInterfaces returns the interfaces of a guest that lead to its host's network.
func movableInterfaces(vm *blixardv1.FlakeVM) []*blixardv1.GuestInterface {
	return slices.DeleteFunc(slices.Clone(vm.GuestInterfaces), func(i *blixardv1.GuestInterface) bool { return i.Type == "user" })
}

// Plan returns the changes that an evaluated VM needs, or nil. spec has the domains and the interfaces that its user wants.
func (p InterfacePlanner) Plan(vm *blixardv1.FlakeVM, spec *blixardv1.VMSpec) (*blixardv1.InterfaceChanges, error) {
	kept := vm.Spec.GetFlake().InterfaceChanges
	if vm.Spec.GetFlake().StorePath == "" { // the VM is for another system, so its interfaces are not known
		return kept, nil
	}

	moved, err := p.planMoves(vm, kept.GetMovedTaps())
	if err != nil {
		return nil, err
	}
	if len(moved) > 0 {
		return &blixardv1.InterfaceChanges{MovedTaps: moved}, nil
	}

	if !needsIngress(vm, spec) {
		return nil, nil
	}
	network, err := p.findNetwork(vmspec.DefaultNetwork)
	if err != nil {
		return nil, err
	}
	mac := cmp.Or(kept.GetIngress().GetMac(), ingressMAC(vm.Name))
	return &blixardv1.InterfaceChanges{Ingress: &blixardv1.IngressInterface{Mac: mac, Cidr: network.GetCidr()}}, nil
}

// needsIngress reports whether the ingress can reach a VM without moved taps only through an IngressInterface.
func needsIngress(vm *blixardv1.FlakeVM, spec *blixardv1.VMSpec) bool {
	// Replicas have one system, so their interfaces would have one MAC address.
	if len(spec.Domains) == 0 || len(vm.GuestInterfaces) == 0 || vm.GetReplicas() > 1 {
		return false
	}

	// A user who lists networks has configured the guest for them.
	kept := vm.Spec.GetFlake().InterfaceChanges
	isListed := func(nic *blixardv1.Interface) bool { return !slices.ContainsFunc(kept.GetMovedTaps(), replacedBy(nic)) }
	return kept.GetIngress() != nil || !slices.ContainsFunc(spec.Interfaces, isListed)
}

// ingressMAC returns a unicast, locally administered address that depends only on the name of a VM.
func ingressMAC(name string) string {
	hash := sha256.Sum256([]byte("ingress " + name))
	return append(net.HardwareAddr{0x02}, hash[:5]...).String()
}

// findNetwork returns the spec of an existing or a declared network, or nil.
func (p InterfacePlanner) findNetwork(name string) (*blixardv1.NetworkSpec, error) {
	network, err := p.Client.API.Network.GetNetwork(p.Client.Context(), &blixardv1.GetNetworkRequest{Name: name})
	if connect.CodeOf(err) == connect.CodeNotFound {
		return p.Declared[name], nil
	}
	return network.GetSpec(), err
}
