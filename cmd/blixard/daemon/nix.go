package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/nix"
)

var errNoNix = errors.New("this node is not a host with Nix")

// ExportClosure writes the closure of a path in this node's Nix store. It returns fs.ErrNotExist if the node
// doesn't hold the path.
func (l localHost) ExportClosure(ctx context.Context, storePath string, to io.Writer) error {
	live := l.daemon.live.Load()
	if live == nil || live.builder == nil {
		return fs.ErrNotExist
	}
	err := live.builder.Export(ctx, storePath, to)
	if errors.Is(err, nix.ErrNotHeld) {
		return fs.ErrNotExist
	}
	return err
}

// EvaluateFlake lists the selected VMs of a flake with this node's Nix. It fetches a packed flake from other
// nodes if necessary.
func (l localHost) EvaluateFlake(ctx context.Context, req *hostv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error) {
	d := l.daemon
	flake := req.Flake
	live := d.live.Load()
	if live == nil || live.builder == nil {
		return nil, errNoNix
	}
	selection := nix.Selection{Only: req.Selection.GetOnly(), Skip: req.Selection.GetSkip()}
	project, err := live.builder.Evaluate(ctx, flake, selection, func(digest string) (io.ReadCloser, error) {
		if err := d.store.Ensure(ctx, d.server.Hosts, &logv1.ArtifactSource{Artifact: flake.GetPacked(), Addresses: req.Addresses}); err != nil {
			return nil, err
		}
		return d.store.Open(ctx, digest)
	})
	if err != nil {
		return nil, err
	}
	vms, err := FlakeVMs(flake, project)
	results := []*blixardv1.EvaluateFlakeResponse{{Project: project.Name, Skipped: project.Skipped, Unreadable: project.Unreadable}}
	for _, vm := range vms {
		results = append(results, &blixardv1.EvaluateFlakeResponse{Vm: vm})
	}
	return results, err
}

// FlakeVMs returns the specs of the VMs of an evaluated flake.
func FlakeVMs(flake *blixardv1.Flake, project *nix.Project) (list []*blixardv1.FlakeVM, err error) {
	for _, vm := range project.VMs {
		f := &blixardv1.Flake{From: flake.From, Attribute: vm.Attribute, StorePath: vm.StorePath}
		if project.LockedRef != "" {
			f.From = &blixardv1.Flake_Ref{Ref: project.LockedRef}
		}
		f.Config, err = vm.Config.Record()
		if err != nil {
			return nil, fmt.Errorf("the VM %s: %w", vm.Name, err)
		}
		spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: f}}
		out := &blixardv1.FlakeVM{Name: vm.Name, Spec: spec, BuildInputs: vm.BuildInputs}
		for name, value := range vm.Options {
			if err := setOption(out, name, value); err != nil {
				return nil, fmt.Errorf("blixard.vms.%s.%s: %w", vm.Name, name, err)
			}
		}
		list = append(list, out)
	}
	return list, nil
}

// deployOptions are the options in nixflake/modules/core/deploy-options.nix, with the prefixes of their enums.
var deployOptions = map[string]string{
	"require": "", "priority": "", "prebuild": "", "copies": "", "health": "", "secrets": "", "replicas": "", "interfaces": "",
	"restartPolicy": "RESTART_POLICY_", "onHostLoss": "ON_HOST_LOSS_",
}

func setOption(vm *blixardv1.FlakeVM, name string, value any) error {
	prefix, known := deployOptions[name]
	if !known {
		return errors.New("unknown option; without Blixard's flake module, " +
			"a VM has replicas, interfaces, require, priority, restartPolicy, onHostLoss, copies, prebuild, secrets and health")
	}
	if word, ok := value.(string); ok {
		value = prefix + strings.ToUpper(strings.ReplaceAll(word, "-", "_"))
	}
	encoded, err := json.Marshal(map[string]any{name: value})
	if err != nil {
		return err
	}
	var target proto.Message = vm.Spec
	if name == "replicas" {
		target = vm
	}
	option := target.ProtoReflect().New().Interface()
	if err := protojson.Unmarshal(encoded, option); err != nil {
		return err
	}
	proto.Merge(target, option)
	return nil
}
