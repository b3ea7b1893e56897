package draft

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// ReadHosts sets the hosts of some services of an evaluated flake. The selection may be nil.
func (f *Flake) ReadHosts(cli *cmdclient.Client, services []*rollout.Service, selection *blixardv1.VMSelection) error {
	req := &blixardv1.EvaluateFlakeRequest{Require: services[0].Spec.Require, OnlySummary: true, Selection: selection}
	for _, service := range services {
		req.HostQueries = append(req.HostQueries, &blixardv1.HostQuery{
			Vm:        service.Name,
			Attribute: service.Spec.GetFlake().GetAttribute(),
			Host:      selection.GetHost(),
			Node:      service.TakeOver.GetNode(),
			Taps:      service.Taps,
		})
	}
	result, err := f.Evaluate(cli, req)
	if err != nil && cli.Context().Err() != nil {
		return err
	}

	// The VMs have been evaluated, so the plan continues. In particular, a node of 0.1.0 refuses this request.
	if err != nil {
		f.Warn(cli, "the units and networks of the flake's hosts are unknown: %s", failure.AsFailure(err).What)
		return nil
	}

	report := result.Summary.HostReport
	for _, service := range services {
		service.Hosts = slices.DeleteFunc(slices.Clone(report.GetHosts()), func(host *blixardv1.MicrovmHost) bool { return host.Vm != service.Name })
	}
	return nil
}

// DescribeHosts prints what the flake's hosts configure around the VM that an evaluated draft takes over.
func (d *VM) DescribeHosts(cli *cmdclient.Client) error {
	if d.TakeOver == nil || d.Flake == nil {
		return nil
	}

	service := &rollout.Service{Name: d.Name, Spec: d.Spec, TakeOver: d.TakeOver, Taps: d.FlakeVM.GetTaps()}
	if err := d.Flake.ReadHosts(cli, []*rollout.Service{service}, nil); err != nil {
		return err
	}
	networks, err := cli.API.Network.ListNetworks(cli.Context(), &blixardv1.ListNetworksRequest{})
	if err != nil {
		return err
	}

	for _, note := range rollout.HostNotes(service, networks.Networks) {
		fmt.Fprintln(cli.Err, output.OneLine(note))
	}
	return nil
}
