package vm

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Docker's commands also accept the names that a VM has in its compose file, so that the lines of a guide can be
// copied. The commands below 'blixard vm' accept only the VM's own name.

// ProjectOf returns the project whose deploy has created a VM, or "".
func ProjectOf(vm *blixardv1.VM) string {
	if name := vm.GetProject(); name != "" && rollout.IsInProject(vm, name) {
		return name
	}
	return ""
}

// ReplicasOf returns the VMs and containers of projects that have a name, in the order of their replicas. The name is that of a
// service, a container_name, or the one that Compose gives a container, such as shop-web-2.
func ReplicasOf(vms []*blixardv1.VM, name string) (found []*blixardv1.VM) {
	for _, vm := range blixardv1.ContainersOf(vms...) {
		owner := ProjectOf(vm)
		record := rollout.RecordOf(vm.Annotations)
		names := []string{
			record.Service,
			cmp.Or(vm.Labels[compose.ContainerNameLabel], record.Service),
			fmt.Sprintf("%s-%s-%d", owner, record.Service, record.Replica),
			fmt.Sprintf("%s_%s_%d", owner, record.Service, record.Replica),
		}
		if _, container := bootspec.SplitName(vm.Name); container != "" {
			names = append(names, container)
		}
		if owner != "" && slices.Contains(names, name) {
			found = append(found, vm)
		}
	}
	slices.SortStableFunc(found, func(a, b *blixardv1.VM) int { return replicaOf(a) - replicaOf(b) })
	return found
}

func replicaOf(vm *blixardv1.VM) int { return rollout.RecordOf(vm.Annotations).Replica }

// IndexFlag chooses one replica.
type IndexFlag struct {
	Index int `placeholder:"N" help:"Number of the replica of a service (default: the first that runs)."`
}

// Choose returns the name of one of some replicas, of which there is at least one.
func (f IndexFlag) Choose(replicas []*blixardv1.VM) (string, error) {
	if f.Index == 0 {
		running := slices.IndexFunc(replicas, func(vm *blixardv1.VM) bool { return vm.Status.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING })
		return replicas[max(running, 0)].Name, nil
	}
	for _, vm := range replicas {
		if replicaOf(vm) == f.Index {
			return vm.Name, nil
		}
	}
	return "", &failure.Failure{
		Code: failure.ExitNotFound,
		What: fmt.Sprintf("found no replica %d", f.Index),
		Why:  "the name stands for " + strings.Join(cmdclient.Names(replicas), ", "),
		Next: "correct --index",
	}
}

// Resolver finds the VMs for the names of one command.
type Resolver struct {
	// here is the compose file of the working directory, and source its path. Both may be empty.
	here   compose.Outline
	source string

	// get returns the VM with a name or nil, own those of the project here, and all those of the cluster.
	get      func(name string) (*blixardv1.VM, error)
	own, all func() ([]*blixardv1.VM, error)
	// hereErr is why the compose file has no outline.
	hereErr error
	notes   io.Writer
	// deletes means that a name must have only one meaning.
	deletes bool
}

// NewResolver reads the compose file of the working directory, if there is one.
func NewResolver(cli *cmdclient.Client) *Resolver {
	r := &Resolver{notes: cli.Err}
	files, err := project.NearestComposeFiles()
	if len(files) > 0 && !project.IsPublicDirectory(".") {
		r.source = project.RealPath(files[0])
		r.here, err = project.ReadOutline(project.Options{Files: files})
	}
	r.hereErr = err

	list := func(projectName string) func() ([]*blixardv1.VM, error) {
		return sync.OnceValues(func() ([]*blixardv1.VM, error) {
			list, err := cli.ListProject(projectName, freshRead)
			return list.GetVms(), err
		})
	}
	r.own = list(r.here.Project)
	r.all = list("")

	// The usual name is that of a VM, and its command may work without a quorum.
	r.get = func(name string) (*blixardv1.VM, error) {
		vm, err := cli.API.VM.GetVM(cli.Context(), &blixardv1.GetVMRequest{Name: name, Stale: true})
		if isUnknownName(err) {
			return nil, nil
		}
		return vm, err
	}
	return r
}

// find returns at least one VM. For an unknown name that VM has only the name, so that the command reports it.
func (r *Resolver) find(name string) ([]*blixardv1.VM, error) {
	exact, err := r.get(name)
	if err != nil {
		return nil, err
	}

	isUnambiguous := exact != nil && (ProjectOf(exact) == r.here.Project || ProjectOf(exact) == "")
	if r.here.Project != "" && !isUnambiguous {
		own, err := r.own()
		if err != nil {
			return nil, err
		}
		if replicas := ReplicasOf(own, name); len(replicas) > 0 {
			if exact != nil && r.deletes {
				return nil, &failure.Failure{
					Code: failure.ExitConflict,
					What: fmt.Sprintf("%s is a service of the project %s, and a VM of the project %s", name, r.here.Project, ProjectOf(exact)),
					Next: fmt.Sprintf("use 'blixard compose rm -s %s' for the service, or 'blixard vm delete %[1]s' for the VM", name),
				}
			}
			if exact != nil {
				fmt.Fprintf(r.notes, "In this directory, %s stands for %s.\n", name, strings.Join(cmdclient.Names(replicas), ", "))
			}
			return replicas, nil
		}
	}

	found := []*blixardv1.VM{exact}
	if exact == nil {
		found, err = r.search(name)
		if err != nil {
			return nil, err
		}
	}
	return found, r.checkProject(name, found[0])
}

// search is find for a name that seems to be that of no VM.
func (r *Resolver) search(name string) ([]*blixardv1.VM, error) {
	all, err := r.all()
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(all, func(vm *blixardv1.VM) bool { return vm.Name == name }); i >= 0 {
		return all[i : i+1], nil // the stale read has missed it
	}

	found := ReplicasOf(all, name)
	if len(found) == 0 {
		return []*blixardv1.VM{{Name: name}}, nil
	}
	for _, vm := range found {
		if ProjectOf(vm) != ProjectOf(found[0]) {
			return nil, &failure.Failure{
				Code: failure.ExitConflict,
				What: fmt.Sprintf("the projects %s and %s both have a service named %s", ProjectOf(found[0]), ProjectOf(vm), name),
				Next: "run the command in the directory of one of them, or name one of " + strings.Join(cmdclient.Names(found), ", "),
			}
		}
	}
	return found, nil
}

// checkProject refuses the VM of another project for a name that the compose file has, or may have.
func (r *Resolver) checkProject(name string, vm *blixardv1.VM) error {
	owner := ProjectOf(vm)
	isFromThisFile := r.source != "" && rollout.RecordOf(vm.Annotations).Source == r.source // with --project
	if owner == "" || owner == r.here.Project || isFromThisFile {
		return nil
	}
	if !slices.Contains(r.here.Names, name) && !r.here.IsPartial {
		return r.hereErr
	}
	return &failure.Failure{
		Code: failure.ExitNotFound,
		What: fmt.Sprintf("%s of the project %s is not deployed", name, r.here.Project),
		Why:  fmt.Sprintf("the VM %s belongs to the project %s", vm.Name, owner),
		Next: "run 'blixard deploy', or run the command in another directory",
	}
}

// expand replaces each name by those of its VMs.
func (r *Resolver) expand(names *[]string) error {
	var expanded []string
	for _, name := range *names {
		found, err := r.find(name)
		if err != nil {
			return err
		}
		for _, vm := range found {
			isRepeated := slices.Contains(expanded, vm.Name) || slices.Contains(*names, vm.Name)
			if vm.Name == name || !isRepeated {
				expanded = append(expanded, vm.Name)
			}
		}
	}
	*names = expanded
	return nil
}

// choose replaces a name by that of one VM.
func (r *Resolver) choose(name *string, index IndexFlag) error {
	found, err := r.find(*name)
	if err != nil {
		return err
	}

	// The first replica may have the name of its service.
	if owner := ProjectOf(found[0]); index.Index != 0 && owner != "" {
		service := rollout.RecordOf(found[0].Annotations).Service
		found, err = r.find(fmt.Sprintf("%s-%s-%d", owner, service, index.Index))
		if err != nil {
			return err
		}
		index = IndexFlag{}
	}
	*name, err = index.Choose(found)
	return err
}

// NameTaker is a command whose arguments have names of VMs.
type NameTaker interface {
	// ResolveNames replaces the other names of VMs by their own ones.
	ResolveNames(*Resolver) error
}

func (c *StartCmd) ResolveNames(r *Resolver) error   { return r.expand(&c.Names) }
func (c *StopCmd) ResolveNames(r *Resolver) error    { return r.expand(&c.Names) }
func (c *RestartCmd) ResolveNames(r *Resolver) error { return r.expand(&c.Names) }
func (c *KillCmd) ResolveNames(r *Resolver) error    { return r.expand(&c.Names) }
func (c *StatsCmd) ResolveNames(r *Resolver) error   { return r.expand(&c.Names) }
func (c *WaitCmd) ResolveNames(r *Resolver) error    { return r.expand(&c.Names) }

func (c *PauseCmd) ResolveNames(r *Resolver) error  { return r.expandToWholeVMs(&c.Names) }
func (c *ResumeCmd) ResolveNames(r *Resolver) error { return r.expandToWholeVMs(&c.Names) }

func (c *AttachCmd) ResolveNames(r *Resolver) error    { return r.choose(&c.Name, IndexFlag{}) }
func (c *PortCmd) ResolveNames(r *Resolver) error      { return r.choose(&c.Name, IndexFlag{}) }
func (c *ProcessesCmd) ResolveNames(r *Resolver) error { return r.choose(nameIn(c.Words), IndexFlag{}) }

func (c *ExecCmd) ResolveNames(r *Resolver) error {
	return r.choose(nameIn(c.Words), c.IndexFlag)
}

// nameIn returns the word that splitCommand takes as the name.
func nameIn(words []string) *string {
	if len(words) > 1 && words[0] == "--" {
		return &words[1]
	}
	return &words[0]
}

// ResolveNames accepts the name of a service only in the directory of its project. Scripts begin with 'rm -f web'
// for a VM that may not exist, and must not delete the replicas of some project.
func (c *RmCmd) ResolveNames(r *Resolver) error {
	r.deletes = true
	r.all = func() ([]*blixardv1.VM, error) { return nil, nil }
	return r.expandToWholeVMs(&c.Names)
}

func (c *InspectCmd) ResolveNames(r *Resolver) error {
	if c.Type == "image" || c.Type == "volume" {
		return nil
	}
	return r.expand(&c.Names)
}

func (c *CopyCmd) ResolveNames(r *Resolver) error {
	return c.ReplaceName(func(name *string) error { return r.choose(name, IndexFlag{}) })
}

// ReplaceName lets a function change the name in VM:PATH.
func (c *CopyCmd) ReplaceName(replace func(name *string) error) error {
	for _, word := range []*string{&c.From, &c.To} {
		name, path := splitGuestPath(*word)
		if name == "" {
			continue
		}
		if err := replace(&name); err != nil {
			return err
		}
		*word = name + ":" + path
	}
	return nil
}

func (c *LogsCmd) ResolveNames(r *Resolver) error {
	if c.Name == "" || c.Project != "" {
		return nil
	}
	found, err := r.find(c.Name)
	if err != nil {
		return err
	}
	if len(found) == 1 || c.Build || c.Starts {
		c.Name = found[0].Name
		return nil
	}

	c.Project = ProjectOf(found[0])
	c.Services = []string{c.Name}
	c.Name = ""
	return nil
}
