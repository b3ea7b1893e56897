package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/nix"
)

var errNoNix = errors.New("this node is not a host with Nix")

// openBuilder returns the Nix builder, or nil if Nix is not allowed, or is neither configured nor in PATH.
func (d *daemon) openBuilder() (*nix.Builder, error) {
	if !slices.Contains(d.cfg.Allow, "nix") {
		d.log.Info("this host runs no NixOS VMs and flakes: 'serve --allow nix' allows them")
		return nil, nil
	}

	cfg := d.cfg.Nix
	timeout, err := cfg.parseTimeout()
	if err != nil {
		return nil, err
	}
	programDir := ""
	if cfg.Path != "" {
		programDir = filepath.Dir(cfg.Path)
	}

	builder, err := nix.Open(nix.Config{
		Dir:         filepath.Join(d.cfg.DataDir, "nix"),
		Path:        programDir,
		Timeout:     timeout,
		MemoryMiB:   cfg.Memory.MiB(),
		Jobs:        cfg.Jobs,
		Peer:        d.server.Hosts.OpenClosure,
		Log:         d.log,
		LimitInputs: !slices.Contains(cfg.AllowInputs, "any"),
		Inputs:      cfg.AllowInputs,
	})
	if errors.Is(err, nix.ErrNoNix) && cfg.Path == "" {
		d.log.Info("this host can't run NixOS VMs", "why", err)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	d.log.Info("found Nix", "version", builder.Version(), "system", builder.System())
	return builder, nil
}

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
	live := d.live.Load()
	if live == nil || live.builder == nil {
		return nil, errNoNix
	}

	openPacked := func(digest string) (io.ReadCloser, error) {
		if err := d.store.Ensure(ctx, d.server.Hosts, req.Flake.GetPacked()); err != nil {
			return nil, err
		}
		return d.store.Open(ctx, digest)
	}
	selection := nix.Selection{Only: req.Selection.GetOnly(), Skip: req.Selection.GetSkip()}
	project, err := live.builder.Evaluate(ctx, req.Flake, selection, openPacked)
	if err != nil {
		return nil, err
	}

	// The first response describes the project, and each other one has a VM.
	responses := []*blixardv1.EvaluateFlakeResponse{{Project: project.Name, Skipped: project.Skipped, Unreadable: project.Unreadable}}
	vms, err := FlakeVMs(req.Flake, project)
	for _, vm := range vms {
		responses = append(responses, &blixardv1.EvaluateFlakeResponse{Vm: vm})
	}
	return responses, err
}

// FlakeVMs returns the specs of the VMs of an evaluated flake. The specs have the locked reference of the flake, if there is one.
func FlakeVMs(flake *blixardv1.Flake, project *nix.Project) ([]*blixardv1.FlakeVM, error) {
	var list []*blixardv1.FlakeVM
	for _, vm := range project.VMs {
		config, err := vm.Config.Record()
		if err != nil {
			return nil, fmt.Errorf("the VM %s: %w", vm.Name, err)
		}
		source := &blixardv1.Flake{From: flake.From, Attribute: vm.Attribute, StorePath: vm.StorePath, Config: config}
		if project.LockedRef != "" {
			source.From = &blixardv1.Flake_Ref{Ref: project.LockedRef}
		}

		spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: source}}
		flakeVM := &blixardv1.FlakeVM{Name: vm.Name, Spec: spec, BuildInputs: vm.BuildInputs}
		for name, value := range vm.Options {
			if err := setOption(flakeVM, name, value); err != nil {
				return nil, fmt.Errorf("blixard.vms.%s.%s: %w", vm.Name, name, err)
			}
		}
		list = append(list, flakeVM)
	}
	return list, nil
}

// deployOptions are the options in nixflake/modules/core/deploy-options.nix except dependsOn, with the prefixes of their enums.
var deployOptions = map[string]string{
	"require":       "",
	"priority":      "",
	"prebuild":      "",
	"copies":        "",
	"backup":        "",
	"health":        "",
	"secrets":       "",
	"replicas":      "",
	"interfaces":    "",
	"domains":       "",
	"restartPolicy": "RESTART_POLICY_",
	"onHostLoss":    "ON_HOST_LOSS_",
	"onLeaseEnd":    "ON_LEASE_END_",
}

// setOption sets the field of a VM that has the name of an option. The value is converted as the JSON of that field.
func setOption(vm *blixardv1.FlakeVM, name string, value any) error {
	if name == "dependsOn" {
		return setDependencies(vm, value)
	}

	enumPrefix, known := deployOptions[name]
	if !known {
		return errors.New("unknown option; without Blixard's flake module, " +
			"a VM has replicas, dependsOn, interfaces, domains, require, priority, " +
			"restartPolicy, onHostLoss, onLeaseEnd, copies, backup, prebuild, secrets and health")
	}

	// For an enum, "on-failure" becomes RESTART_POLICY_ON_FAILURE.
	if word, ok := value.(string); ok && enumPrefix != "" {
		value = enumPrefix + strings.ToUpper(strings.ReplaceAll(word, "-", "_"))
	}
	encoded, err := json.Marshal(map[string]any{name: value})
	if err != nil {
		return err
	}

	// Unmarshal clears its message, so the option is read into an empty one, and then merged.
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

// setDependencies converts the option dependsOn, which has a condition for each name.
func setDependencies(vm *blixardv1.FlakeVM, value any) error {
	conditions, isSet := value.(map[string]any)
	if !isSet && value != nil {
		return errors.New(`the value is not an attribute set, such as { db = "healthy"; }`)
	}

	for _, name := range slices.Sorted(maps.Keys(conditions)) {
		word := fmt.Sprint(conditions[name])
		number := blixardv1.DependencyCondition_value["DEPENDENCY_CONDITION_"+strings.ToUpper(word)]
		if number == 0 {
			return fmt.Errorf("the condition of %.80q is %.40q; use started, healthy or completed", name, word)
		}
		vm.DependsOn = append(vm.DependsOn, &blixardv1.Dependency{Name: name, Condition: blixardv1.DependencyCondition(number)})
	}
	return nil
}
