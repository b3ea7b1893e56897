package rollout

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// showContainers gives a pod of the fake its views. A container keeps its state, and a new one runs unless it is in stopped.
func showContainers(pod *blixardv1.VM, stopped []string) {
	earlier := pod.Containers
	pod.Containers = nil
	for _, container := range bootspec.PodContainers(pod.Spec) {
		name := bootspec.JoinName(pod.Name, container.Name)
		view := cmp.Or(named(earlier, name), &blixardv1.VM{Name: name, DesiredState: pod.DesiredState, Status: proto.CloneOf(pod.Status)})
		if slices.Contains(stopped, container.Name) {
			view.DesiredState = blixardv1.DesiredState_DESIRED_STATE_STOPPED
		}
		view.Spec = bootspec.SpecOf(pod.Spec, container)
		view.Project = pod.Project
		view.Generation = pod.Generation
		view.Status.Generation = pod.Status.Generation
		view.Annotations = maps.Clone(pod.Annotations)
		maps.Copy(view.Annotations, container.Annotations)
		pod.Containers = append(pod.Containers, view)
	}
}

func (c *fake) container(name string) *blixardv1.VM {
	return named(blixardv1.ContainersOf(c.VMs...), name)
}

func (c *fake) plan(f *Project, o Options) *Plan {
	c.t.Helper()
	p, err := NewPlan(f, &c.Cluster, o)
	if err != nil {
		c.t.Fatal(err)
	}
	return p
}

// deployUntil sends at most some requests of a deploy, and reports whether it has ended.
func (c *fake) deployUntil(f *Project, requests int) bool {
	c.t.Helper()
	r := New(c.plan(f, Options{Prune: true}))
	var res Result
	for range requests {
		req := r.Next(res).Request
		if req == nil {
			return true
		}
		c.answer(req, &res)
		res.NowMs += defaultMonitorMs
	}
	return false
}

func (c *fake) deploy(f *Project) {
	c.t.Helper()
	if !c.deployUntil(f, 1000) || c.plan(f, Options{}).HasChanges() {
		c.t.Fatal("the deploy does not settle")
	}
}

// only returns a project in which all services except one are skipped.
func only(name string, f *Project) *Project {
	partial := *f
	partial.Services = filter(f.Services, func(s *Service) bool { return s.Name == name })
	partial.Unselected = reject(f.Services, func(s *Service) bool { return s.Name == name })
	for _, s := range partial.Unselected {
		partial.Skipped = append(partial.Skipped, s.Name)
	}
	return &partial
}

func TestWhichServicesFormAPod(t *testing.T) {
	mount := func(s *Service, volume string, readOnly bool) {
		s.Spec.Volumes = append(s.Spec.Volumes, &blixardv1.VolumeMount{Volume: volume, MountPoint: "/" + volume, ReadOnly: readOnly})
	}
	share := func(s *Service, source, user string) {
		s.Spec.Shares = []*blixardv1.Share{{Source: source, User: user}}
	}
	const (
		reads  = true
		writes = false
	)

	for _, test := range []struct {
		name, want string
		change     func(a, b, c *Service)
	}{
		{"a writer and a reader", "a-pod/a a-pod/b c", func(a, b, _ *Service) {
			mount(a, "data", reads)
			mount(b, "data", writes)
		}},
		{"only readers", "a b c", func(a, b, _ *Service) {
			mount(a, "data", reads)
			mount(b, "data", reads)
		}},
		{"replicas that write", "a-pod/a-1 a-pod/a-2 b c", func(a, _, _ *Service) {
			mount(a, "data", writes)
			a.Replicas = new(uint32(2))
		}},
		{"a subdirectory, but not a longer name", "a-pod/a a-pod/b c", func(a, b, c *Service) {
			share(a, "/srv/data", "0")
			share(b, "/srv/data/sub", "0")
			share(c, "/srv/database", "0")
		}},
		{"a path that hosts offer", "a b c", func(a, b, _ *Service) {
			share(a, "/nfs", "")
			share(b, "/nfs", "")
		}},
		{"a chain of links", "a-pod/a a-pod/b a-pod/c", func(a, b, _ *Service) {
			a.Links.Network = "c"
			b.Links.Pod = "a"
		}},
		{"a service between two services of a pod", "a-pod/a a-pod/b a-pod/c", func(a, b, c *Service) {
			a.Links.Pod = "c"
			a.DependsOn = []Dependency{{Service: "b", Condition: Started}}
			b.DependsOn = []Dependency{{Service: "c", Condition: Started}}
		}},
		{"a service before all services of a pod", "a-pod/a a-pod/c b", func(a, _, c *Service) {
			a.Links.Pod = "c"
			c.DependsOn = []Dependency{{Service: "b", Condition: Started}}
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := shop(service("a", "i"), service("b", "i"), service("c", "i"))
			test.change(f.Services[0], f.Services[1], f.Services[2])
			c := newFake(t, 1)
			c.deploy(f)

			var names []string
			for _, container := range blixardv1.ContainersOf(c.VMs...) {
				names = append(names, container.Name)
			}
			slices.Sort(names)
			if got := strings.Join(names, " "); got != test.want {
				t.Errorf("got %s, want %s", got, test.want)
			}
		})
	}
}

// Each arrangement follows each other one, and the deploy is interrupted after each of its requests.
func TestInterruptedRegroupingKeepsUnnamedVolumes(t *testing.T) {
	arrangements := []map[string]string{{}, {"b": "a"}, {"c": "b"}, {"c": "a"}, {"b": "a", "d": "c"}, {"b": "a", "c": "a", "d": "a"}}
	project := func(pods map[string]string) *Project {
		f := shop()
		for _, name := range []string{"a", "b", "c", "d"} {
			s := service(name, "i")
			s.Spec.GetImage().Volumes = []string{"/own"}
			s.Links.Pod = pods[name]
			f.Services = append(f.Services, s)
		}
		f.Services[0].DependsOn = []Dependency{{Service: "d", Condition: Healthy}}
		return f
	}
	volumes := func(c *fake) (list []string) {
		for _, container := range blixardv1.ContainersOf(c.VMs...) {
			list = append(list, RecordOf(container.Annotations).Service+"="+container.Spec.Volumes[0].Volume)
		}
		return slices.Sorted(slices.Values(list))
	}

	for _, from := range arrangements {
		for _, to := range arrangements {
			hasEnded := false
			for requests := 1; !hasEnded; requests++ {
				c := newFake(t, 1)
				c.deploy(project(from))
				want := volumes(c)

				hasEnded = c.deployUntil(project(to), requests)
				if got := volumes(c); len(slices.Compact(slices.Clone(got))) != len(got) {
					t.Fatalf("%v to %v after %d requests: a service runs twice: %v", from, to, requests, got)
				}
				c.deploy(project(to))
				if got := volumes(c); !slices.Equal(got, want) {
					t.Fatalf("%v to %v after %d requests: got %v, want %v", from, to, requests, got, want)
				}
			}
		}
	}
}

func TestPartialDeploysOfAPod(t *testing.T) {
	c := newFake(t, 1)
	a := service("a", "i", "data")
	b := service("b", "i", "data")
	a.Recreate = RecreateIfChanged
	b.Recreate = RecreateIfChanged
	f := shop(a, b)
	c.expect(only("b", f), Options{}, "+data +b-pod up:b-pod/b")
	c.expect(only("a", f), Options{}, "fetch:i restart:b-pod up:b-pod/a up:b-pod/b")
	c.expect(f, Options{}, "")

	a.Spec.GetImage().User = "new"
	b.Spec.GetImage().User = "new"
	c.deploy(only("a", f))
	if image := c.container("b-pod/a").Spec.GetImage(); image.Recreations != 1 {
		t.Errorf("the changed container keeps its layer: %v", image)
	}
	if image := c.container("b-pod/b").Spec.GetImage(); image.User != "" || image.Recreations != 0 {
		t.Errorf("the skipped container has changed: %v", image)
	}
}

func TestPodIsNotNamedAfterAServiceWithoutReplicas(t *testing.T) {
	c := newFake(t, 1)
	idle := service("a", "i", "data")
	idle.Replicas = new(uint32(0))
	c.expect(shop(idle, service("b", "i", "data")), Options{}, "+data +b-pod up:b-pod/b")
}

func TestStoppedServiceJoinsAPodAndStartsAlone(t *testing.T) {
	c := newFake(t, 1)
	f := shop(service("a", "i", "data"), service("b", "i", "data"))
	c.deploy(shop(f.Services[0]))
	c.refuses(only("b", f), "a can't stay as it is")

	c.container("a").DesiredState = blixardv1.DesiredState_DESIRED_STATE_STOPPED
	c.expect(f, Options{}, "-a +a-pod up:a-pod/b")
	_, err := NewPlan(f, &c.Cluster, Options{Rollback: true})
	if refusal, ok := errors.AsType[*Error](err); !ok || refusal.Obstacle != PodHasChanged {
		t.Errorf("the rollback gives %v", err)
	}
	c.expect(f, Options{StartEnded: true}, "restart:a-pod/a up:a-pod/a")
}

func TestRemovedServiceStaysInItsPodUntilPruned(t *testing.T) {
	c := newFake(t, 1)
	a := service("a", "i", "data")
	c.deploy(shop(a, service("b", "i", "data")))
	c.expect(shop(a), Options{}, "")
	c.expect(shop(a), Options{Prune: true}, "-a-pod +a up:a")
}

func TestPodDoesNotChooseBetweenVolumesOfReplicas(t *testing.T) {
	c := newFake(t, 1)
	f := shop(service("a", "i", "data"), service("b", "i", "data"))
	f.Volumes[0].PerReplica = true
	c.deploy(f)
	f.Volumes[0].PerReplica = false
	c.refuses(f, "has its own data in data-a-1")
}

func TestServiceInAPodExcludesOnlyItsOwnShareFromBackups(t *testing.T) {
	f := shop(service("a", "i", "data"), service("b", "i", "data"))
	for _, s := range f.Services {
		s.Spec.Shares = []*blixardv1.Share{{Tag: "files", Source: "/srv/" + s.Name, MountPoint: "/files"}}
	}
	f.Services[0].Spec.BackupExclude = []string{"/files"}

	c := newFake(t, 1)
	c.deploy(f)
	if excluded := c.VMs[0].Spec.BackupExclude; !slices.Equal(excluded, []string{"/srv/a"}) {
		t.Errorf("the pod excludes %v", excluded)
	}
	c.expect(only("b", f), Options{}, "")
}

func TestPodRefusesConflictingSettings(t *testing.T) {
	for field, specs := range map[string][2]*blixardv1.VMSpec{
		"copies":                  {{Copies: 2}, {Copies: 3}},
		"backup":                  {{Backup: "off"}, {}},
		"on_host_loss":            {{}, {OnHostLoss: replace}},
		"the required label zone": {{Require: map[string]string{"zone": "a"}}, {Require: map[string]string{"zone": "b"}}},
	} {
		f := shop(service("a", "i", "data"), service("b", "i", "data"))
		proto.Merge(f.Services[0].Spec, specs[0])
		proto.Merge(f.Services[1].Spec, specs[1])
		newFake(t, 1).refuses(f, "differ in "+field)

		oneByOne := newFake(t, 1)
		oneByOne.deploy(only("a", f))
		oneByOne.refuses(only("b", f), "differ in "+field)
	}
}

func TestNoVMIsDeletedWhileVolumesAreApart(t *testing.T) {
	c := newFake(t, 2)
	f := shop(service("a", "i", "data"), service("b", "i", "other"))
	c.deploy(f)
	c.container("b").Status.Node = "n2"
	f.Services[1].Links.Pod = "a"

	p := c.plan(f, Options{})
	pod := p.Submissions()[0]
	pod.Outcome = &blixardv1.VMOutcome{Refusal: &blixardv1.Error{MessageKey: text.VolumesApart.Name}}
	p.planGathering(pod)
	changes := filter(p.tasks(), func(t task) bool { return slices.Contains([]verb{submit, remove, move}, t.verb) })
	if len(changes) != 1 || changes[0].Name != "b" || changes[0].Move.GetNode() != "n1" {
		t.Errorf("got %v, want only the move of b to n1", changes)
	}
}

func TestFailedSplitStartsTheServicesThatCanRun(t *testing.T) {
	c := newFake(t, 1)
	f := shop(service("a", "i", "data"), service("b", "i", "data"), service("c", "i", "data"))
	c.deploy(f)
	f = shop(service("a", "broken"), service("b", "i"), service("c", "i"))
	f.Services[1].DependsOn = []Dependency{{Service: "a", Condition: Healthy}}

	r := New(c.plan(f, Options{}))
	var res Result
	for step := r.Next(res); step.Request != nil; step = r.Next(res) {
		c.answer(step.Request, &res)
		if a := c.container("a"); a != nil {
			a.Status.Health = blixardv1.HealthState_HEALTH_STATE_UNHEALTHY
		}
	}
	if r.FailedVM() != "a" || c.container("b") != nil || c.container("c") == nil {
		t.Errorf("the deploy has failed at %q, and has left %v", r.FailedVM(), c.VMs)
	}
}

func TestWriterKeepsAVolumeThatBecomesPerReplica(t *testing.T) {
	c := newFake(t, 1)
	f := shop(service("reader", "i", "data"), service("writer", "i", "data"))
	f.Services[0].Spec.Volumes[0].ReadOnly = true
	c.deploy(f)

	f.Volumes[0].PerReplica = true
	p := c.plan(f, Options{})
	if !mounts(p.group("writer").VMs[0].Spec, "data") || len(p.Warnings) != 1 {
		t.Errorf("the writer gets %v, with the warnings %q", p.group("writer").VMs[0].Spec.Volumes, p.Warnings)
	}
}

func TestNoVMIsReplacedThatAloneRecordsALiveShare(t *testing.T) {
	c := newFake(t, 3)
	a := service("a", "i", "data")
	c.deploy(shop(a))
	a.InheritsShare = true
	c.refuses(shop(a, service("b", "i", "data")), "a can't stay as it is")
}
