package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// fake is a cluster in which each request succeeds at once. The simulator has the failures.
type fake struct {
	Cluster
	t *testing.T
	// events has the lines of all calls of rollOut.
	events []Event
}

func newFake(t *testing.T, hosts int) *fake {
	c := &fake{t: t}
	for range hosts {
		c.Nodes = append(c.Nodes, &blixardv1.Node{Status: &blixardv1.NodeStatus{Host: true, Server: true}})
	}
	return c
}

func (c *fake) apply(req proto.Message) (vm *blixardv1.VM, line string) {
	name := req.(interface{ GetName() string }).GetName()
	if bootspec.IsContainerName(name) {
		if _, ok := req.(*blixardv1.RestartVMRequest); ok {
			c.container(name).DesiredState = blixardv1.DesiredState_DESIRED_STATE_RUNNING
			line = "restart:" + name
		}
		return c.container(name), line
	}

	var stopped []string
	if req, ok := req.(interface{ GetStoppedContainers() []string }); ok {
		stopped = req.GetStoppedContainers()
	}
	vm = proto.CloneOf(named(c.VMs, name))
	c.VMs = filter(c.VMs, func(o *blixardv1.VM) bool { return o.Name != name })
	switch req := req.(type) {
	case *blixardv1.CreateVMRequest:
		vm = &blixardv1.VM{Name: name, Project: req.Project, Spec: req.Spec, Annotations: req.Annotations, Generation: 1, DesiredState: blixardv1.DesiredState_DESIRED_STATE_RUNNING,
			Status: &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_RUNNING, InService: true, Generation: 1, Node: "n1"}}
		line = "+" + name
	case *blixardv1.UpdateVMRequest:
		vm.Annotations = req.Annotations
		vm.Project = cmp.Or(vm.Project, req.Project)
		if slices.Contains(req.UpdateMask, backupPath) {
			vm.Spec.Backup = req.Spec.Backup
			vm.Spec.OnHostLoss = req.Spec.OnHostLoss
			vm.Spec.StartAfter = req.Spec.StartAfter
			line = "adjust:" + name
		} else if req.Spec != nil {
			if takesAway(vm.Spec, req.Spec) && !req.Restart {
				c.t.Errorf("the update of %s would be refused without a restart", name)
			}
			vm.Status.Generation = max(vm.Status.Generation, 1) // it has started since the plan
			vm.Spec = req.Spec
			vm.Generation = vm.Generation + 1
		}
	case *blixardv1.RestartVMRequest:
		vm.Status.Generation = vm.Generation
		line = "restart:" + name
	case *blixardv1.DeleteVMRequest:
		vm.DesiredState = blixardv1.DesiredState_DESIRED_STATE_DELETED
		return vm, "-" + name
	case *blixardv1.CreateVolumeRequest:
		c.Volumes = append(c.Volumes, &blixardv1.Volume{Name: name, Project: req.Project, Spec: req.Spec, Annotations: req.Annotations})
		line = "+" + name
	case *blixardv1.DeleteVolumeRequest:
		line = "-" + name
	case *blixardv1.GetVolumeRequest:
		line = "await:" + name
	case *blixardv1.PrefetchImageRequest:
		line = "fetch:" + name
	}
	if vm != nil {
		showContainers(vm, stopped)
		c.VMs = append(c.VMs, vm)
	}
	return vm, line
}

// answer sets the result of a request. The cluster refuses to create a VM that exists.
func (c *fake) answer(req proto.Message, res *Result) (line string) {
	batch, ok := req.(*blixardv1.BatchCreateVMsRequest)
	res.Batch = nil
	if !ok {
		res.VM, line = c.apply(req)
		return line
	}
	for _, create := range batch.Requests {
		if named(c.VMs, create.Name) != nil {
			res.Batch = append(res.Batch, Result{Err: errors.New("exists")})
			continue
		}
		vm, created := c.apply(create)
		res.Batch = append(res.Batch, Result{VM: vm})
		line = line + created
	}
	return line
}

// expect deploys a project, and compares its requests, pauses and the VMs that are reported as up.
func (c *fake) expect(f *Project, o Options, want string) *Plan {
	c.t.Helper()
	p, err := NewPlan(f, &c.Cluster, o)
	if err != nil {
		c.t.Fatal(err)
	}
	var lines []string
	r := New(p)
	for res := (Result{}); ; res.NowMs += 1000 {
		step := r.Next(res)
		line := ""
		for _, e := range filter(step.Events, func(e Event) bool { return e.Text != "deleted" }) {
			lines = append(lines, "up:"+e.VM)
		}
		if step.Request == nil {
			break
		} else if step.PauseMs > pollMs {
			lines = append(lines, "pause")
		}
		line = c.answer(step.Request, &res)
		lines = append(lines, strings.Fields(line)...)
	}
	if got := strings.Join(lines, " "); got != want {
		c.t.Fatalf("\n got %s\nwant %s", got, want)
	}
	return p
}

func (c *fake) refuses(f *Project, want string) {
	c.t.Helper()
	if _, err := NewPlan(f, &c.Cluster, Options{}); !strings.Contains(fmt.Sprint(err), want) {
		c.t.Errorf("got %v, want %q", err, want)
	}
}

func service(name, image string, volumes ...string) *Service {
	s := &Service{Name: name, Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: image}}}}
	for _, v := range volumes {
		s.Spec.Volumes = append(s.Spec.Volumes, &blixardv1.VolumeMount{Volume: v, MountPoint: "/" + v})
	}
	return s
}

func shop(services ...*Service) *Project {
	return &Project{Name: "shop", Services: services, Volumes: []Resource[*blixardv1.CreateVolumeRequest]{{Create: &blixardv1.CreateVolumeRequest{Name: "data"}}}}
}

// Seed 1300159: the deploy had accepted a broken version that never ran.
func TestRolloutRestartsVMThatStartedAfterThePlan(t *testing.T) {
	c := newFake(t, 1)
	c.expect(shop(service("web", "w:1")), Options{}, "+data +web up:web")
	c.VMs[0].Status.Generation = 0
	c.expect(shop(service("web", "w:2")), Options{}, "restart:web up:web")
}

// Seed 1750088: the deploy had succeeded while the VM ran an earlier system.
func TestRolloutRestartsVMThatStartedWithoutThePendingSpec(t *testing.T) {
	before := &blixardv1.VM{Generation: 4}
	started := &blixardv1.VM{Generation: 4, Status: &blixardv1.VMStatus{Generation: 1}}
	if !new(Rollout).hasStartedTooEarly(&Change{Before: before, Pending: true}, &progress{changed: before, seen: started}) {
		t.Error("the VM would keep its old spec")
	}
}

func TestRolloutFollowsDependenciesAndUpdateConfig(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	db := service("db", "d:1")
	web.Replicas = new(uint32(3))
	web.DependsOn = []Dependency{{Service: "db", Condition: Healthy, Restart: true}}
	c.expect(shop(web, db), Options{}, "+data +db +web-1+web-2+web-3 up:db up:web-1 up:web-2 up:web-3")
	web.Update = UpdateConfig{Parallelism: 2, DelayMs: 5000}
	db = service("db", "d:2")
	db.Update.StartFirst = true
	c.expect(shop(web, db), Options{}, "fetch:d:2 +db-2 up:db-2 restart:db up:db restart:web-1 restart:web-2 up:web-1 up:web-2 pause restart:web-3 up:web-3 -db-2")
	if c.expect(shop(web, db), Options{}, "").HasChanges() {
		t.Error("a second deploy has changes")
	}
	web.Spec.Vcpus = 2
	early, _ := NewPlan(shop(web, db), &c.Cluster, Options{})
	named(c.VMs, "web-3").Status.Health = blixardv1.HealthState_HEALTH_STATE_UNHEALTHY
	r := New(early)
	var res Result
	for {
		req := r.Next(res).Request
		if update, ok := req.(*blixardv1.UpdateVMRequest); ok {
			if update.Name != "web-3" {
				t.Error("a replica that has failed since the plan is not the first")
			}
			break
		}
		c.answer(req, &res)
	}
	if p, _ := NewPlan(shop(web, db), &c.Cluster, Options{}); p.Submissions()[0].Name != "web-3" {
		t.Error("the replica that is down is not the first")
	}
	db.DependsOn = []Dependency{{Service: "web"}}
	c.refuses(shop(web, db), "cycle")
}

func TestDependencyThatIsDownHasTheAdviceForItsState(t *testing.T) {
	for state, want := range map[blixardv1.DesiredState]string{
		blixardv1.DesiredState_DESIRED_STATE_STOPPED: "run 'blixard start db'",
		blixardv1.DesiredState_DESIRED_STATE_PAUSED:  "run 'blixard vm resume db'",
	} {
		c := newFake(t, 1)
		c.rollOut(shop(service("db", "d:1")), Options{}, breakage{})
		named(c.VMs, "db").DesiredState = state

		web := service("web", "w:1")
		web.DependsOn = []Dependency{{Service: "db", Condition: Started}}
		_, err := NewPlan(shop(service("db", "d:1"), web), &c.Cluster, Options{})
		var refusal *Error
		if !errors.As(err, &refusal) || !strings.HasPrefix(refusal.Next, want) {
			t.Errorf("%s: the plan has the error %#v, want the advice %q", state, err, want)
		}
	}
}

func TestRolloutKeepsVolumesWhileScaling(t *testing.T) {
	c := newFake(t, 1)
	db := service("db", "d:1", "data")
	f := shop(db)
	c.expect(f, Options{}, "+data +db up:db")
	backup := service("backup", "", "data")
	backup.Spec.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{}}
	c.refuses(shop(db, backup), "db and backup can't both use")
	db.Replicas = new(uint32(2))
	f.Volumes[0].PerReplica = true
	c.expect(f, Options{}, "+data-db-2 +db-2 up:db-2")
	*db.Replicas = 0
	c.expect(f, Options{}, "-db -db-2")
	*db.Replicas = 2
	c.expect(f, Options{}, "+db-1+db-2 up:db-1 up:db-2")
	if p, _ := NewPlan(shop(service("db", "d:1", "data")), &c.Cluster, Options{}); len(p.Warnings) > 0 {
		t.Errorf("the first replica loses its volume: %q", p.Warnings)
	}
	moved := service("db", "d:1", "data")
	moved.Spec.Volumes[0].Volume = "empty"
	if p, _ := NewPlan(shop(moved), &c.Cluster, Options{}); len(p.Warnings) != 1 {
		t.Errorf("the warnings for another volume at the same path: %q", p.Warnings)
	}
	c.expect(shop(service("renamed", "d:1", "data")), Options{Prune: true}, "-db-1 +renamed up:renamed -db-2")
}

// Seed 94: a deploy just after a deletion with --volumes has failed, because the old volume still had the name.
func TestDownWaitsForDeletedVolumes(t *testing.T) {
	c := newFake(t, 1)
	f := shop(service("db", "d:1", "data"))
	c.expect(f, Options{}, "+data +db up:db")
	r := New(c.expect(f, Options{Down: true, DeleteData: true}, "-db -data await:data"))
	res := Result{}
	polls := 0
	step := r.Next(res)
	for ; step.Request != nil; step = r.Next(res) {
		_, res.TimedOut = step.Request.(*blixardv1.GetVolumeRequest)
		if res.TimedOut { // the host is down
			polls = polls + 1
			res.NowMs = res.NowMs + VolumeDeletionMs/3
		}
	}
	if polls != 4 || r.Failure != nil || !strings.Contains(fmt.Sprint(step.Events), "still being deleted") {
		t.Errorf("the rollout ends after %d polls with %v and %v", polls, r.Failure, step.Events)
	}
	c.VMs = nil
	c.Volumes[0].Status = &blixardv1.VolumeStatus{Phase: blixardv1.VolumePhase_VOLUME_PHASE_DELETING}
	c.refuses(f, "the volume data is being deleted")
}

func TestRolloutKeepsUnnamedVolumesByPath(t *testing.T) {
	c := newFake(t, 1)
	image := func(path string) *blixardv1.Image {
		return &blixardv1.Image{Spec: &blixardv1.ImageSpec{Container: &blixardv1.ContainerConfig{Volumes: []string{path}}}}
	}
	c.Images = map[string]*blixardv1.Image{"d:1": image("/data"), "d:2": image("/data/"), "d:3": image("/other")}
	c.expect(shop(service("db", "d:1")), Options{}, "+data +shop_db-1_bd47413b +db up:db")
	c.expect(shop(service("db", "d:2")), Options{}, "restart:db up:db")
	c.refuses(shop(service("db", "d:3")), "unnamed volume of db at /data")
	c.refuses(shop(service("db", "d:2", "data")), "unnamed volume of db at /data")
}

func TestRolloutChangesOnlyItsProject(t *testing.T) {
	c := newFake(t, 1)
	ann := Options{Owner: Owner{User: "ann", Source: "/a"}}
	c.expect(shop(service("web", "w:1")), ann, "+data +web up:web")
	blog := shop(service("web", "w:1", "data"))
	blog.Name = "blog"
	c.refuses(blog, "belongs to the project shop")
	blog.Volumes[0].External = true
	if got := fmt.Sprint(c.expect(blog, ann, "+blog-web up:blog-web").Warnings); !strings.Contains(got, "volume data of the project shop") ||
		!strings.Contains(got, "In the network default, the name web") {
		t.Errorf("the warnings: %s", got)
	}
	for owner, want := range map[Owner]int{ann.Owner: 0, {User: "bob", Source: "/a"}: 1, {User: "ann", Source: "/b"}: 1} {
		if p, _ := NewPlan(shop(), &c.Cluster, Options{Owner: owner, Down: true}); len(p.Warnings) != want {
			t.Errorf("%v gets the warnings %q", owner, p.Warnings)
		}
	}
	all := Options{Down: true, DeleteData: true}
	c.expect(shop(), all, "-web")
	c.expect(&Project{Name: "blog"}, all, "-blog-web")
	c.expect(shop(), all, "-data await:data")

	flake := []*Service{{Name: "mail", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}}}}
	c.expect(&Project{Services: flake}, ann, "+mail up:mail")
	c.Generations = map[string][]*blixardv1.VMGeneration{"mail": {{Generation: 1, Spec: flake[0].Spec}}}
	c.expect(&Project{Name: "post", Services: flake}, ann, "")
	c.refuses(&Project{Name: "blog", Services: flake}, "belongs to the project post")
	c.VMs[0].Annotations = nil
	c.VMs[0].Project = ""
	c.refuses(&Project{Name: "post", Services: flake}, "no deploy has created it")
}

func TestRolloutChoosesCopiesAndOnHostLoss(t *testing.T) {
	shared := service("shared", "a")
	pinned := service("pinned", "a")
	shared.Spec.Shares = []*blixardv1.Share{{Source: "/src", User: "0"}}
	pinned.Spec.Require = map[string]string{"gpu": "yes"}
	for _, c := range []struct {
		hosts, copyCount int
		service          *Service
		want             string
	}{
		{2, 0, service("db", "a", "data"), "0 UNSPECIFIED"},
		{3, 0, service("db", "a", "data"), "2 UNSPECIFIED"},
		{3, 1, service("db", "a", "data"), "1 UNSPECIFIED"},
		{3, 3, service("web", "a"), "0 REPLACE"},
		{3, 0, shared, "0 UNSPECIFIED"},
		{3, 2, shared, "2 UNSPECIFIED"}, // which the cluster refuses
		{3, 0, pinned, "0 UNSPECIFIED"},
	} {
		p, _ := NewPlan(shop(c.service), &newFake(t, c.hosts).Cluster, Options{CopyCount: uint32(c.copyCount)})
		spec := p.Changes()[0].Spec
		if got := strings.Replace(fmt.Sprint(spec.Copies, spec.OnHostLoss), "ON_HOST_LOSS_", "", 1); !strings.HasPrefix(got, c.want) {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}
}

func TestServicesSurviveByDefaultWithTwoHostsAndAThirdVote(t *testing.T) {
	for name, test := range map[string]struct {
		hosts, serversWithoutVMs int
		survives                 bool
	}{
		"two hosts have no quorum after a loss": {hosts: 2},
		"two hosts and a vote":                  {hosts: 2, serversWithoutVMs: 1, survives: true},
		"one host has no place for a copy":      {hosts: 1, serversWithoutVMs: 2},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, test.hosts)
			for range test.serversWithoutVMs {
				c.Nodes = append(c.Nodes, &blixardv1.Node{Status: &blixardv1.NodeStatus{Server: true}})
			}

			p, err := NewPlan(shop(service("db", "d:1", "data"), service("web", "w:1")), &c.Cluster, Options{})
			if err != nil {
				t.Fatal(err)
			}
			if db := p.Changes()[0].Spec; (db.Copies == 2) != test.survives {
				t.Errorf("the service with data gets %d copies", db.Copies)
			}
			if web := p.Changes()[1].Spec; (web.OnHostLoss == replace) != test.survives {
				t.Errorf("the service without data gets %v", web.OnHostLoss)
			}
		})
	}
}

func TestRolloutFollowsDefaultCopiesOfCluster(t *testing.T) {
	c := newFake(t, 3)
	c.DefaultCopyCount = 3

	p, _ := NewPlan(shop(service("db", "a", "data")), &c.Cluster, Options{})

	if copyCount := p.Changes()[0].Spec.Copies; copyCount != 3 {
		t.Errorf("the service gets %d copies", copyCount)
	}
}

func TestRolloutGivesCopiesToPersistentWritableLayer(t *testing.T) {
	c := newFake(t, 1)
	project := shop(service("web", "w:1"))
	c.expect(project, Options{}, "+data +web up:web")
	c.VMs[0].Status.Disks = []*blixardv1.VMDisk{{Name: "writable-layer"}}
	c.Nodes = newFake(t, 3).Nodes

	p, _ := NewPlan(project, &c.Cluster, Options{})

	if spec := p.Changes()[0].Spec; spec.Copies != 2 || spec.OnHostLoss == replace {
		t.Errorf("the service gets %d copies and %v", spec.Copies, spec.OnHostLoss)
	}
}

func TestRolloutAfterJoinsRestartsOnlyForCopies(t *testing.T) {
	c := newFake(t, 1)
	project := shop(service("db", "d:1", "data"), service("web", "w:1"))
	c.expect(project, Options{}, "+data +db+web up:db up:web")

	c.Nodes = newFake(t, 3).Nodes
	c.expect(project, Options{}, "restart:db up:db adjust:web")
	project.Services[1].DependsOn = []Dependency{{Service: "db", Condition: Healthy}}
	c.expect(project, Options{}, "adjust:web")
	c.expect(project, Options{}, "")
}

func TestRolloutTakesNoReplicaOfTheFirstDeployForAnAddedOne(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	web.Replicas = new(uint32(2))
	c.expect(shop(web), Options{}, "+data +web-1+web-2 up:web-1 up:web-2")
	failed := named(c.VMs, "web-2")
	record := RecordOf(failed.Annotations)
	record.Pending = failed.Generation
	failed.Annotations = record.annotate(nil)
	web.Spec.Vcpus = 2
	*web.Replicas = 3
	p, _ := NewPlan(shop(web), &c.Cluster, Options{})
	if added := filter(p.Changes(), (*Change).isAddedReplica); len(added) != 1 || added[0].Name != "web-3" {
		t.Errorf("a failure would delete %d replicas", len(added))
	}
}

// Seed 1109043.
func TestSecondRollbackOfInterruptedDeployChangesNothing(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	web.Replicas = new(uint32(1))
	c.expect(shop(web), Options{}, "+data +web-1 up:web-1")
	*web.Replicas = 2
	c.expect(shop(web), Options{}, "+web-2 up:web-2")
	*web.Replicas = 3
	p, _ := NewPlan(shop(web), &c.Cluster, Options{})
	c.apply(p.Request(find(p.Changes(), (*Change).Creates)))
	c.expect(shop(), Options{Rollback: true}, "-web-3")
	c.expect(shop(), Options{Rollback: true}, "")
}

func TestRolloutGivesDependencyALimitedHeadStart(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	web.DependsOn = []Dependency{{Service: "db", Condition: Started}}
	p, _ := NewPlan(shop(web, service("db", "d:1")), &c.Cluster, Options{})
	r := New(p)
	res := Result{}
	for line := ""; line != "+web" && res.NowMs < 2*headStartMs; res.NowMs += 1000 {
		if line = c.answer(r.Next(res).Request, &res); line == "+db" {
			res.Batch[0].VM.Status.InService = false
		}
	}
	if res.NowMs < headStartMs || named(c.VMs, "web") == nil {
		t.Errorf("after %d ms, the cluster has %d VMs", res.NowMs, len(c.VMs))
	}
}

func TestRefusalInBatchRemovesLaterReplicas(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	c.expect(shop(web), Options{}, "+data +web up:web")
	web.Replicas = new(uint32(4))
	p, err := NewPlan(shop(web), &c.Cluster, Options{})
	if err != nil {
		t.Fatal(err)
	}
	c.VMs = append(c.VMs, &blixardv1.VM{Name: "web-3"})
	r := New(p)
	res := Result{}
	lines := ""
	for req := r.Next(res).Request; req != nil; req = r.Next(res).Request {
		lines += c.answer(req, &res)
	}
	if want := "+web-2+web-4-web-4-web-2"; lines != want || r.FailedVM() != "web-3" {
		t.Errorf("got %s and the failure of %q, want %s", lines, r.FailedVM(), want)
	}
}

func TestEachRefusalInBatchIsShown(t *testing.T) {
	c := newFake(t, 1)
	web := service("web", "w:1")
	web.Replicas = new(uint32(2))
	p, err := NewPlan(shop(web), &c.Cluster, Options{})
	if err != nil {
		t.Fatal(err)
	}
	c.VMs = append(c.VMs, &blixardv1.VM{Name: "web-1"}, &blixardv1.VM{Name: "web-2"})
	r := New(p)
	res := Result{}
	events := ""
	for step := (Step{Request: r.Next(res).Request}); step.Request != nil; events += fmt.Sprint(step.Events) {
		c.answer(step.Request, &res)
		step = r.Next(res)
	}
	if r.Failure == nil || !strings.Contains(events, "web-2 was not created: exists") {
		t.Errorf("got the failure %v, and the events %s", r.Failure, events)
	}
}

// The status of a VM without a host does not show which generation has run.
func TestFailedDeployKeepsStoppedVMWithData(t *testing.T) {
	c := newFake(t, 1)
	c.expect(shop(service("db", "d:1", "data"), service("web", "w:1")), Options{}, "+data +db+web up:db up:web")
	db := named(c.VMs, "db")
	db.DesiredState = blixardv1.DesiredState_DESIRED_STATE_STOPPED
	db.Status = &blixardv1.VMStatus{}
	c.Generations = map[string][]*blixardv1.VMGeneration{"db": {{Generation: 1, Spec: db.Spec}}}
	p, err := NewPlan(shop(service("db", "d:2", "data"), service("web", "w:2")), &c.Cluster, Options{})
	if err != nil {
		t.Fatal(err)
	}
	r := New(p)
	for step := r.Next(Result{}); step.Request != nil; {
		var res Result
		res.VM, _ = c.apply(step.Request)
		switch req := step.Request.(type) {
		case *blixardv1.RestartVMRequest:
			res.Err = fmt.Errorf("%s does not start", req.Name)
		case *blixardv1.RollbackVMRequest:
			t.Fatalf("%s is rolled back", req.Name)
		}
		step = r.Next(res)
	}
	if r.FailedVM() != "web" || named(c.VMs, "db").Generation != 2 {
		t.Errorf("the deploy has failed at %q, and left %v", r.FailedVM(), named(c.VMs, "db"))
	}
}

// setDown changes a copy of a VM, because a plan keeps the VMs that it has read.
func (c *fake) setDown(name string, isDown bool) {
	vm, _ := c.apply(&blixardv1.GetVMRequest{Name: name})
	vm.Status.Phase = blixardv1.VMPhase_VM_PHASE_RUNNING
	if isDown {
		vm.Status.Phase = blixardv1.VMPhase_VM_PHASE_FAILED
	}
}

// Seeds 2014606 and 2016547: a second failed deploy restarted the replica that the first one had spared.
func TestRecoveryKeepsPendingReplicaWhileAnotherIsDown(t *testing.T) {
	updated := Release{Number: 2, From: 1}
	added := Release{Number: 2, Created: true, Added: true}
	for name, test := range map[string]struct {
		release Release
		// These describe the other replica, at the time of the plan and of the recovery.
		wasDown, isDown, isRestarted, isUnreadable bool
	}{
		"updated, and the other is up":           {release: updated},
		"updated, and the other is down":         {release: updated, wasDown: true, isDown: true},
		"updated, and the other's restart fails": {release: updated, wasDown: true, isDown: true, isRestarted: true},
		"updated, and the other has gone down":   {release: updated, isDown: true},
		"updated, and the other has recovered":   {release: updated, wasDown: true},
		"updated, and the other can't be read":   {release: updated, isUnreadable: true},
		"added, and the other is up":             {release: added},
		"added, and the other is down":           {release: added, wasDown: true, isDown: true},
		"added, and the other has gone down":     {release: added, isDown: true},
		"added, and the other has recovered":     {release: added, wasDown: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, 1)
			web := service("web", "w:1")
			web.Replicas = new(uint32(2))
			c.expect(shop(web), Options{}, "+data +web-1+web-2 up:web-1 up:web-2")

			spared := named(c.VMs, "web-1")
			spared.Generation = 2
			spared.Status.Generation = 2
			record := RecordOf(spared.Annotations)
			record.Release = test.release
			record.Pending = 2
			spared.Annotations = record.annotate(nil)
			c.Generations = map[string][]*blixardv1.VMGeneration{"web-1": {{Generation: 1, Spec: spared.Spec}}}
			c.setDown("web-2", test.wasDown)

			plan, err := NewPlan(shop(web), &c.Cluster, Options{})
			if err != nil {
				t.Fatal(err)
			}
			changeOf := func(vm string) *Change { return find(plan.Changes(), func(c *Change) bool { return c.Name == vm }) }
			r := New(plan)
			r.vms[changeOf("web-2")].submitted = test.isRestarted
			c.setDown("web-2", test.isDown)
			r.beginRecovery(task{}, nil, &Error{What: "another step has failed"})

			// A recovery that only reads leaves web-1 as it is.
			step := r.Next(Result{})
			for {
				if wait, ok := step.Request.(*blixardv1.WaitVMRequest); ok {
					step = r.Next(Result{VM: named(c.VMs, wait.Name)})
				}
				read, ok := step.Request.(*blixardv1.GetVMRequest)
				if !ok {
					break
				}
				res := Result{VM: named(c.VMs, read.Name)}
				if test.isUnreadable && read.Name == "web-2" {
					res = Result{Err: errors.New("no quorum")}
				}
				step = r.Next(res)
			}

			want := test.isDown || test.isUnreadable
			if stays := step.Request == nil; stays != want {
				t.Errorf("web-1 stays as it is: %t, want %t", stays, want)
			}
		})
	}
}

func TestNixVMLosesADiskOnlyInItsTurn(t *testing.T) {
	withDisks := func(disks ...*blixardv1.NixosDisk) *Project {
		return shop(&Service{Name: "mail", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Disks: disks}}}})
	}
	c := newFake(t, 1)
	c.expect(withDisks(&blixardv1.NixosDisk{Path: "a.img"}), Options{}, "+data +mail up:mail")

	plan := c.expect(withDisks(), Options{}, "restart:mail up:mail")
	if plan.Submissions()[0].isStaged() {
		t.Error("the VM restarts before its turn")
	}
}

func TestScheduleOfBackupsChangesWithoutRestart(t *testing.T) {
	c := newFake(t, 1)
	c.expect(shop(service("web", "w:1")), Options{}, "+data +web up:web")

	web := service("web", "w:1")
	web.Spec.Backup = "off"
	c.expect(shop(web), Options{}, "adjust:web")
	c.expect(shop(web), Options{}, "")
}
