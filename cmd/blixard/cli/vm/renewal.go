package vm

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// In Docker, a container that starts again sees the present files of its mounts. An upload is a copy, so the commands
// that start a VM renew it. If they can't, the VM still starts, because it may be needed, and the command then fails.

// A renewal renews the uploads of the VMs that one command starts.
type renewal struct {
	cli *cmdclient.Client
	// isDone means that there is nothing to renew.
	isDone bool

	// outdated has a sentence for each mount or VM that keeps its old files, and steps the remedies.
	outdated, steps []string
	// projects has the comparisons for the services of compose files, by the paths of those files.
	projects map[string]*project.Refresh
}

// renew gives a VM the present files from its next start on.
func (r *renewal) renew(vm *blixardv1.VM) {
	if r.isDone {
		return
	}
	if isService := ProjectOf(vm) != "" && !rollout.RecordOf(vm.Annotations).OneOff; isService {
		for _, container := range blixardv1.ContainersOf(vm) {
			r.compareService(container)
		}
		return
	}

	d := draft.Of(vm)
	r.renewDraft(d)
	if proto.Equal(d.Spec, vm.Spec) {
		return
	}
	_, err := r.cli.API.VM.UpdateVM(r.cli.Context(), &blixardv1.UpdateVMRequest{
		Name:        vm.Name,
		Uid:         vm.Uid,
		Revision:    vm.Revision,
		Spec:        d.Spec,
		Annotations: d.Annotations,
		UpdateMask:  []string{"spec", "annotations"},
	})
	if err != nil {
		refusal := failure.AsFailure(err)
		r.outdated = append(r.outdated, vm.Name+" keeps its old files: "+refusal.Error())
		r.addStep(refusal.Next)
	}
}

// renewDraft is renew for a VM that the caller updates.
func (r *renewal) renewDraft(d *draft.VM) {
	var flags []string
	for _, upload := range d.RenewUploads(r.cli) {
		r.outdated = append(r.outdated, fmt.Sprintf("%s keeps its old copy of %s: %s", d.Name, upload.Path, upload.Why))
		if upload.NeedsConsent {
			flags = append(flags, "-v", upload.Path+":"+upload.MountPoint+":ro")
		} else {
			r.addStep("to send edits, repeat the command as the user and on the machine that have those files")
		}
	}
	if len(flags) > 0 {
		update := advice.Blixard("vm", "update", d.Name).With(flags...)
		r.addStep("if the VM should get these local files, run " + update.Quoted() + ", and restart it")
	}
}

func (r *renewal) addStep(step string) {
	if step != "" && !slices.Contains(r.steps, step) {
		r.steps = append(r.steps, step)
	}
}

// compareService notes whether a service lacks the edits in the directory from which it was deployed. They are not sent,
// because this command has not named the project's files, and may lack the variables and flags of the deploy.
func (r *renewal) compareService(vm *blixardv1.VM) {
	record := rollout.RecordOf(vm.Annotations)
	if record.OneOff || !project.HasLocalMounts(vm) || !project.IsComposeFile(record.Source) {
		return
	}
	if _, err := os.Stat(record.Source); err != nil { // so this machine has no edits
		return
	}

	if r.projects == nil {
		r.projects = map[string]*project.Refresh{}
	}
	if r.projects[record.Source] == nil {
		r.projects[record.Source] = &project.Refresh{OnlyCompares: true}
	}
	if err := r.addService(r.projects[record.Source], vm, record); err != nil {
		fmt.Fprintf(r.cli.Err, "Warning: %s keeps its old files, which can't be compared with yours: %s.\n", vm.Name, output.OneLine(failure.AsFailure(err).What))
	}
}

func (r *renewal) addService(refresh *project.Refresh, vm *blixardv1.VM, record rollout.Record) error {
	paths, err := project.ComposeFiles(filepath.Dir(record.Source))
	if err != nil || len(paths) == 0 || project.RealPath(paths[0]) != record.Source {
		paths = []string{record.Source}
	}
	files, err := project.Load(r.cli.Context(), project.Options{Files: paths, Name: vm.Project, Services: []string{record.Service}})
	if err != nil {
		return err
	}

	files.Select(func(name string) bool { return name == record.Service })
	if err := project.CheckServices(files, []string{record.Service}); err != nil {
		return err
	}
	return refresh.Add(r.cli, files, files.Services[0], []*blixardv1.VM{vm})
}

// finish returns the error of a command whose starts have ended with err.
func (r *renewal) finish(err error) error {
	var failures []*failure.Failure
	if len(r.outdated) > 0 {
		failures = append(failures, &failure.Failure{
			Code: failure.ExitPartial,
			What: output.OneLine(strings.Join(r.outdated, "; ")),
			Next: strings.Join(r.steps, project.NextLine),
		})
	}
	for _, source := range slices.Sorted(maps.Keys(r.projects)) {
		if outdated := r.projects[source].Check(r.cli, "deploy the project in "+output.OneLine(filepath.Dir(source))+", or run 'blixard compose restart' there"); outdated != nil {
			failures = append(failures, outdated)
		}
	}

	if err == nil && len(failures) > 0 {
		last := len(failures) - 1
		err = docker.OwnCode{Failure: failures[last]}
		failures = failures[:last]
	}
	for _, other := range failures {
		r.cli.PrintError(other, "")
	}
	return err
}
