package rollout

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

var (
	fromDeploy = Options{Owner: Owner{User: "ann", Source: "/srv/shop"}, StartEnded: true}
	fromCron   = Options{Owner: Owner{User: "cron", Source: "/old/shop"}, StartEnded: true, Prune: true}
)

// running returns the project for a command of one service, as the command line makes it. missing are its dependencies without VMs.
func running(name string, f *Project, missing ...string) *Project {
	run := *f
	run.Services = filter(f.Services, func(s *Service) bool { return slices.Contains(missing, s.Name) })
	run.Unselected = reject(f.Services, func(s *Service) bool { return slices.Contains(missing, s.Name) })
	for _, s := range run.Unselected {
		run.Skipped = append(run.Skipped, s.Name)
	}
	run.OneOff = find(f.Services, func(s *Service) bool { return s.Name == name })
	return &run
}

func needing(s *Service, condition Condition, names ...string) *Service {
	for _, name := range names {
		s.DependsOn = append(s.DependsOn, Dependency{Service: name, Condition: condition})
	}
	return s
}

// deployed returns a cluster in which ann has deployed a project.
func deployed(t *testing.T, f *Project) *fake {
	c := newFake(t, 1)
	c.rollOut(f, fromDeploy, breakage{})
	return c
}

// wantNoChange returns the plan for a command, which must need neither a change nor a confirmation.
func (c *fake) wantNoChange(run *Project, o Options) *Plan {
	c.t.Helper()
	p := c.expect(run, o, "")
	if p.HasChanges() || len(p.Warnings) > 0 {
		c.t.Errorf("the plan has the requests %v and %v, and the warnings %q", p.Setup, p.Cleanup, p.Warnings)
	}
	return p
}

func (c *fake) wantRefusal(run *Project, o Options, what, next string) {
	c.t.Helper()
	_, err := NewPlan(run, &c.Cluster, o)
	refusal, isRefusal := errors.AsType[*Error](err)
	if !isRefusal || !strings.Contains(refusal.What, what) || !strings.Contains(refusal.Next, next) {
		c.t.Errorf("got %#v, want a refusal with %q and %q", err, what, next)
	}
}

func TestOneOffLeavesResourcesAndOrphansAlone(t *testing.T) {
	version := func(sizeMiB uint64, services ...*Service) *Project {
		f := shop(services...)
		f.Volumes[0].Create.Spec = &blixardv1.VolumeSpec{SizeBytes: sizeMiB * mib}
		return f
	}
	for name, sizeMiB := range map[string]uint64{"a smaller volume": 100, "a larger volume": 300} {
		t.Run(name, func(t *testing.T) {
			c := deployed(t, version(200, service("db", "d:2"), service("added", "a:1"), service("job", "j:1")))
			owned := c.Volumes[0].Annotations
			c.Secrets = []*blixardv1.Secret{{Name: "added", Project: "shop", Annotations: owned}}
			c.Networks = []*blixardv1.Network{{Name: "back", Project: "shop", Annotations: owned, Spec: &blixardv1.NetworkSpec{Internal: true}}}

			job := needing(service("job", "j:1", "data"), Started, "db")
			job.Spec.Interfaces = []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "back"}}}
			old := version(sizeMiB, service("db", "d:1"), job)
			old.Networks = []Resource[*blixardv1.CreateNetworkRequest]{{Create: &blixardv1.CreateNetworkRequest{Name: "back"}}}
			old.Secrets = []Resource[*blixardv1.CreateSecretRequest]{
				{Create: &blixardv1.CreateSecretRequest{Name: "of-db"}},
				{Create: &blixardv1.CreateSecretRequest{Name: "gone"}, External: true},
			}

			p := c.wantNoChange(running("job", old), fromCron)
			if !strings.Contains(fmt.Sprint(p.OneOffNotes), "added is not in your files, and is kept") {
				t.Errorf("the notes are %q", p.OneOffNotes)
			}
		})
	}
}

func TestMissingDependencyJoinsTheLastDeploy(t *testing.T) {
	c := deployed(t, shop(service("db", "d:2")))
	before := proto.CloneOf(named(c.VMs, "db"))
	c.Secrets = []*blixardv1.Secret{{Name: "added", Project: "shop", Annotations: c.Volumes[0].Annotations}}

	old := shop(service("db", "d:1"), service("cache", "c:1"), needing(service("job", "j:1"), Started, "db", "cache"))
	p := c.expect(running("job", old, "cache"), fromCron, "+cache up:cache")
	if len(p.Warnings) > 0 || len(p.Cleanup) > 0 || !proto.Equal(named(c.VMs, "db"), before) {
		t.Errorf("the plan has the warnings %q and the cleanup %v, and db is %v", p.Warnings, p.Cleanup, named(c.VMs, "db"))
	}

	last := RecordOf(before.Annotations)
	if got := RecordOf(named(c.VMs, "cache").Annotations); got.Owner != last.Owner || got.Number != last.Number {
		t.Errorf("cache has the release %v, and db %v", got.Release, last.Release)
	}
}

func TestOneOffStartsEndedDependenciesExceptJobsThatHaveSucceeded(t *testing.T) {
	migrate := service("migrate", "m:1")
	migrate.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	c := deployed(t, shop(service("db", "d:1"), service("web", "w:1"), service("other", "o:1"), migrate))
	for _, name := range []string{"db", "web", "other"} {
		named(c.VMs, name).DesiredState = blixardv1.DesiredState_DESIRED_STATE_STOPPED
	}
	status := named(c.VMs, "migrate").Status
	status.Finished = true

	job := needing(needing(service("job", "j:1"), Started, "web"), Completed, "migrate")
	run := running("job", shop(job, needing(service("web", "w:0"), Started, "db"), service("db", "d:0"), migrate))
	wantStarts := func(o Options, want ...string) {
		t.Helper()
		var got []string
		for _, start := range c.plan(run, o).OneOffStarts {
			got = append(got, start.Name)
		}
		if !slices.Equal(got, want) {
			t.Errorf("the command starts %q, want %q", got, want)
		}
	}

	wantStarts(fromCron, "db", "web")
	status.Phase = blixardv1.VMPhase_VM_PHASE_FAILED
	wantStarts(fromCron, "db", "web", "migrate")
	wantStarts(Options{NoDependencies: true})
}

func TestOneOffNeverChangesADeployedPod(t *testing.T) {
	withDB := func(others ...*Service) *Project { return shop(append(others, service("db", "d:1", "data"))...) }
	c := deployed(t, withDB(service("app", "a:2", "data")))
	c.Generations = map[string][]*blixardv1.VMGeneration{"app-pod": {{Spec: deployed(t, withDB(service("app", "a:1", "data"))).VMs[0].Spec}}}

	for name, test := range map[string]struct {
		service *Service
		from    Options
		note    string
	}{
		"the deployed version":                   {service("app", "a:2", "data"), fromDeploy, ""},
		"another checkout":                       {service("app", "a:0", "data"), fromCron, "differ from your files"},
		"an earlier image in the same checkout":  {service("app", "a:1", "data"), fromDeploy, "differ from your files"},
		"another mount":                          {service("app", "a:2", "data", "more"), fromDeploy, "differ from your files"},
		"a job with the image of a service":      {service("job", "a:2", "data"), fromCron, "job is not deployed"},
		"a job with an earlier image of the app": {service("job", "a:0", "data"), fromCron, "job is not deployed"},
	} {
		t.Run(name, func(t *testing.T) {
			c := &fake{Cluster: c.Cluster, t: t}
			p := c.wantNoChange(running(test.service.Name, withDB(test.service)), test.from)
			notes := strings.Join(p.OneOffNotes, " ")
			if p.OneOffContainer != "app-pod/app" || !strings.Contains(notes, test.note) || (test.note == "" && notes != "") {
				t.Errorf("the command runs beside %q, with the notes %q", p.OneOffContainer, notes)
			}
		})
	}

	t.Log("a migration must not succeed with the image before its own")
	c.wantRefusal(running("app", withDB(service("app", "a:3", "data"))), fromDeploy, "has a new image", "blixard vm stop app-pod")

	t.Log("another container would restart the pod")
	c.wantRefusal(running("tool", withDB(service("tool", "t:1", "data"))), fromDeploy, "is not deployed", "compose up -d --no-deps tool")
	f := withDB(service("cache", "c:1", "data"), needing(service("job", "j:1"), Started, "cache"))
	c.wantRefusal(running("job", f, "cache"), fromDeploy, "its start would restart", "compose up -d cache")
}

func TestOneOffRunsInTheVMThatHasItsVolume(t *testing.T) {
	c := deployed(t, shop(service("db", "d:2", "data")))
	old := running("db", shop(service("db", "d:1", "data")))
	if got := c.wantNoChange(old, fromCron).OneOffContainer; got != "db" {
		t.Errorf("the command runs beside %q", got)
	}

	named(c.VMs, "db").DesiredState = blixardv1.DesiredState_DESIRED_STATE_STOPPED
	if p := c.wantNoChange(old, fromCron); p.OneOffContainer != "" || p.OneOff.GetImage().Reference != "d:1" {
		t.Errorf("the command of a stopped service runs beside %q with %v", p.OneOffContainer, p.OneOff)
	}
}

func TestOneOffBeforeTheFirstDeployGetsAContainerInTheNewPod(t *testing.T) {
	c := newFake(t, 1)
	f := shop(service("db", "d:1", "data"), needing(service("web", "w:1", "data"), Started, "db"))
	name := c.expect(running("web", f, "db"), fromDeploy, "+data +db-pod up:db-pod/db").OneOffContainer
	if !isStopped(c.container(name)) {
		t.Errorf("the service runs: %v", c.VMs)
	}
	if got := c.wantNoChange(running("web", f), fromDeploy).OneOffContainer; got != name {
		t.Errorf("the second command runs beside %q, and the first beside %q", got, name)
	}

	c.deploy(f)
	if c.container(name) != nil {
		t.Errorf("%s stays after the deploy of its service", name)
	}
}

func TestRenamedVolumeConcernsOnlyTheCommand(t *testing.T) {
	c := deployed(t, shop(service("db", "d:1", "data")))
	renamed := shop(service("db", "d:1", "data"))
	renamed.Volumes[0].Create.Name = "data2"
	renamed.Services[0].Spec.Volumes[0].Volume = "data2"

	want := []string{"The command gets the volume data2 in place of data, which has the data of db. db is not changed."}
	if got := c.plan(running("db", renamed), fromDeploy).Warnings; !slices.Equal(got, want) {
		t.Errorf("the warnings are %q", got)
	}
}
