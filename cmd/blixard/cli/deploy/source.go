package deploy

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

const flakeFile = "flake.nix"

// source is what a deploy has read. At most one of files and flake is set.
type source struct {
	project *rollout.Project
	// origin tells sources apart: see rollout.Owner.
	origin string
	files  *specfile.Project
	flake  string  // a reference
	nix    Builder // with --build-here
	// unreadable is as in EvaluateFlakeResponse.
	unreadable []string
	// confirm returns an error unless the user accepts a plan.
	confirm func(*session.Session, *blixardv1.DeployPlan) error
}

func (src *source) noun() string {
	if src.flake != "" {
		return "flake"
	}
	return "file"
}

func (src *source) close() {
	if src.nix != nil {
		src.nix.Close()
	}
}

// findFiles returns the files of the one source that the arguments name. A remote flake has none.
func (c *Cmd) findFiles() ([]string, error) {
	dir := cmp.Or(strings.TrimPrefix(c.Source, "path:"), ".")
	switch info, err := os.Stat(dir); {
	case len(c.File) > 0:
		return c.File, nil
	case err != nil && strings.Contains(dir, ":"):
		return nil, nil
	case err != nil && (dir == "down" || dir == "rollback"):
		return nil, failure.Usagef("there is no directory %s: use 'blixard deploy --%[1]s'", dir)
	case err != nil:
		return nil, &failure.Failure{Code: failure.ExitUsage, What: "cannot deploy " + dir, Why: err.Error(),
			Next: "name a directory, a file, or a remote flake such as github:OWNER/NAME"}
	case !info.IsDir():
		return []string{dir}, nil
	}
	compose, specs := project.Find(dir)
	found := slices.DeleteFunc([][]string{compose, specs}, func(files []string) bool { return len(files) == 0 })
	if _, err := os.Stat(filepath.Join(dir, flakeFile)); err == nil {
		found = append(found, []string{filepath.Join(dir, flakeFile)})
	}
	var choices []string
	for _, files := range found {
		choices = append(choices, "'blixard deploy -f "+output.OneLine(strings.Join(files, " -f "))+"'")
	}
	switch {
	case len(found) == 0:
		return nil, &failure.Failure{Code: failure.ExitUsage, What: realPath(dir) + " has no compose.yaml, flake.nix or *.blixard.yaml",
			Next: "name a file with -f; --down and --rollback also work with --project NAME alone"}
	case len(found) > 1:
		return nil, &failure.Failure{Code: failure.ExitUsage, What: realPath(dir) + " has several sources", Next: "run " + strings.Join(choices, " or ")}
	}
	return found[0], nil
}

// realPath returns an absolute path without links, as far as it exists.
func realPath(path string) string {
	absolute, _ := filepath.Abs(path)
	resolved, _ := filepath.EvalSymlinks(absolute)
	return cmp.Or(resolved, absolute, path)
}

// openSource finds the source, and reads it as far as that needs no cluster.
func (c *Cmd) openSource(ctx context.Context, openBuilder BuilderOpener) (*source, error) {
	src := &source{project: &rollout.Project{Name: c.Project}, confirm: confirm}
	if !c.usesServices() && c.Project != "" && c.Source == "" && len(c.File) == 0 {
		return src, nil
	}
	files, err := c.findFiles()
	switch isFlake := slices.ContainsFunc(files, func(f string) bool { return filepath.Base(f) == flakeFile }); {
	case err != nil:
		return nil, err
	case isFlake && len(files) > 1:
		return nil, failure.Usagef("-f names a flake and other files: deploy them separately")
	case isFlake:
		src.flake = realPath(filepath.Dir(files[0]))
		src.origin = filepath.Join(src.flake, flakeFile)
	case len(files) == 0:
		src.flake = c.Source
		src.origin, _, _ = strings.Cut(c.Source, "?")
	case c.BuildHere || c.TakeOver != "" || !c.BootCheck && !project.IsSpecFile(files[0]):
		return nil, failure.Usagef("--build-here, --take-over and --no-boot-check are for flakes, and the source is %s", files[0])
	default:
		src.origin = realPath(files[0])
		if project.IsSpecFile(files[0]) {
			src.origin = filepath.Join(filepath.Dir(src.origin), "*.blixard.yaml")
		}
		src.files, err = project.Load(ctx, project.Options{Files: files, Name: c.Project, Profiles: c.Profile, EnvFiles: c.EnvFile, AllowPaths: c.AllowPath})
		if err == nil {
			src.project = deploy.ProjectOf(src.files)
		}
		return src, err
	}
	if c.Pull || len(c.Profile)+len(c.EnvFile)+len(c.AllowPath) > 0 {
		return nil, failure.Usagef("--pull, --profile, --env-file and --allow-path are not for flakes, and the source is %s", src.origin)
	}
	if c.BuildHere {
		src.nix, err = openBuilder(c.Nix)
	}
	return src, err
}

func (c *Cmd) selection() *blixardv1.VMSelection {
	return &blixardv1.VMSelection{Only: c.Only, Skip: c.Skip}
}

// selects reports whether --only and --skip include a service.
func (c *Cmd) selects(name string) bool {
	isWanted := len(c.Only) == 0 || slices.Contains(c.Only, name)
	return isWanted && !slices.Contains(c.Skip, name)
}

// resolve completes the project with what depends on the cluster, and applies --only, --skip and --on.
func (c *Cmd) resolve(s *session.Session, src *source) error {
	if !c.usesServices() {
		return nil
	}
	all, err := s.ListProject(src.project.Name, false)
	if err != nil {
		return err
	}
	existing := map[string]*blixardv1.VM{}
	names := slices.Concat(src.project.Skipped, src.unreadable)
	for _, vm := range all.Vms {
		if service := rollout.RecordOf(vm.Annotations).Service; rollout.IsMember(vm, src.project.Name) && src.project.Name != "" {
			if existing[service] == nil || len(vm.Spec.Shares) > 0 { // a live share is never replaced
				existing[service] = vm
				names = append(names, service)
			}
		}
	}
	for _, service := range src.project.Services {
		proto.Merge(service.Spec, &blixardv1.VMSpec{Require: c.On})
		names = append(names, service.Name)
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	for _, name := range slices.Concat(c.Only, c.Skip) { // a mistyped --skip would change the VM that it should protect
		if !slices.Contains(names, name) {
			return &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("neither the %s nor its project has a service named %q", src.noun(), name),
				Why: "the services are " + output.OneLine(strings.Join(names, ", ")), Next: "correct --only or --skip; nothing was changed"}
		}
	}
	if p := src.files; p != nil {
		p.Services = slices.DeleteFunc(p.Services, func(service *specfile.Service) bool { return !c.selects(service.Name) })
		if err := project.Resolve(s, p, existing); err != nil {
			return err
		}
		if c.Pull { // the plan must show a moved tag
			if err := project.Provide(s, p, true); err != nil {
				return err
			}
		}
		src.project = deploy.ProjectOf(p)
	}
	src.project.Skipped = slices.DeleteFunc(names, func(name string) bool {
		isUnknown := slices.Contains(src.unreadable, name) && existing[name] == nil // it may be a host
		return isUnknown || c.selects(name) && !slices.Contains(src.project.Skipped, name)
	})
	return nil
}

// refreshedLater returns the services whose source has each deploy pull or build their images. The question comes first.
func (c *Cmd) refreshedLater(src *source) (names []string) {
	if src.files == nil || c.Pull || !c.usesServices() {
		return nil
	}
	for _, service := range src.files.Services {
		if service.Pull == blixardv1.PullPolicy_PULL_POLICY_ALWAYS {
			names = append(names, service.Name)
		}
	}
	return names
}

// provide gives the cluster the images, files and builds of a plan.
func (c *Cmd) provide(s *session.Session, src *source, plan *rollout.Plan) error {
	if src.files != nil && !c.Pull {
		return project.Provide(s, src.files, false)
	}
	for _, g := range plan.Groups {
		if src.nix != nil && slices.ContainsFunc(g.VMs, func(c *rollout.Change) bool { return c.Build }) {
			s.RenewTimeout(session.BuildTimeout)
			if err := src.nix.UploadClosure(s, g.Name, g.Spec.GetFlake()); err != nil {
				return err
			}
		}
	}
	return nil
}

// readFlake evaluates a flake, and sets the project of its source.
func (c *Cmd) readFlake(s *session.Session, src *source) error {
	e, err := c.evaluateFlake(s, src)
	src.project.Name = cmp.Or(c.Project, e.Project)
	switch {
	case err != nil:
		return err
	case e.Project != "" && e.Project != src.project.Name:
		return failure.Usagef("--project is %s, and blixard.project of the flake is %q: leave out --project", c.Project, e.Project)
	case c.Prune && src.project.Name == "":
		return &failure.Failure{Code: failure.ExitUsage, What: "--prune needs a name for the project",
			Why:  "without one, a flake would delete the VMs of other flakes",
			Next: `set blixard.project = "NAME" in the flake, or use --project NAME`}
	case c.Prune && len(e.Unreadable) > 0:
		return &failure.Failure{Code: failure.ExitError, What: "--prune needs the names of all VMs in the flake",
			Why:  "nixosConfigurations." + output.OneLine(e.Unreadable[0]) + " can't be evaluated, and may contain VMs",
			Next: "correct it, or leave out --prune; nothing was changed"}
	case len(e.Vms)+len(e.Skipped)+len(e.Unreadable) == 0 && e.Project == "":
		return &failure.Failure{Code: failure.ExitNotFound, What: "the flake " + src.flake + " has no VMs",
			Next: "add them to blixard.vms, to microvm.vms of a host, or to nixosConfigurations with the module of microvm.nix"}
	}
	src.project.Skipped = e.Skipped
	src.project.Partial = len(e.Unreadable) > 0
	src.unreadable = e.Unreadable
	for _, vm := range e.Vms {
		src.project.Services = append(src.project.Services, &rollout.Service{
			Name: vm.Name, Spec: vm.Spec, Replicas: vm.Replicas, BuildInputs: vm.BuildInputs, TakeOver: draft.ParseTakeOver(c.TakeOver, vm.Name)})
	}
	return nil
}

func (c *Cmd) evaluateFlake(s *session.Session, src *source) (draft.EvaluatedFlake, error) {
	if src.nix != nil {
		return src.nix.EvaluateFlake(s.Context(), src.flake, c.selection())
	}
	d := draft.New("")
	if err := d.SetFlake("deploy", src.flake); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	if err := d.ResolveImages(s); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	return draft.EvaluateFlake(s, &blixardv1.EvaluateFlakeRequest{
		Flake: d.Spec.GetFlake(), Require: c.On, Selection: c.selection()})
}
