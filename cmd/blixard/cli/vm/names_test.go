package vm

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
)

func projectVM(name, project, service string, replica int) *blixardv1.VM {
	return &blixardv1.VM{Name: name, Project: project, Annotations: map[string]string{
		vmspec.RecordAnnotation: fmt.Sprintf(`{"service": %q, "replica": %d}`, service, replica),
	}}
}

func addContainer(pod *blixardv1.VM, name, service string, replica int) {
	container := &blixardv1.VM{Name: pod.Name + "/" + name, Project: pod.Project, Annotations: maps.Clone(pod.Annotations)}
	container.Annotations[vmspec.ContainerAnnotation] = fmt.Sprintf(`{"service": %q, "replica": %d}`, service, replica)
	pod.Containers = append(pod.Containers, container)
}

// resolverIn returns a resolver for the directory of a project whose file has db and web, or for no such directory.
func resolverIn(project string) *Resolver {
	vms := []*blixardv1.VM{
		projectVM("db", "shop", "db", 1), projectVM("web-1", "shop", "web", 1), projectVM("web-2", "shop", "web", 2),
		projectVM("queue-1", "shop", "queue", 1), projectVM("blog-db", "blog", "db", 1), projectVM("blog-web-1", "blog", "web", 1),
		projectVM("clone", "blog", "db", 1),
	}
	vms[0].Labels = map[string]string{compose.ContainerNameLabel: "shop_postgres"}
	pod := projectVM("app-pod", "shop", "app-pod", 1)
	pod.Annotations[vmspec.RecordAnnotation] = `{"service": "app-pod", "replica": 1, "pod": true}`
	addContainer(pod, "app", "app", 1)
	addContainer(pod, "worker-1", "worker", 1)
	addContainer(pod, "worker-2", "worker", 2)
	vms = append(vms, pod)

	r := &Resolver{notes: io.Discard}
	if project != "" {
		r.here = compose.Outline{Project: project, Names: []string{"db", "web"}}
	}
	r.all = func() ([]*blixardv1.VM, error) { return vms, nil }
	r.own = func() ([]*blixardv1.VM, error) { return keepProject(slices.Clone(vms), project), nil }
	r.get = func(name string) (*blixardv1.VM, error) {
		if i := slices.Index(cmdclient.Names(vms), name); i >= 0 {
			return vms[i], nil
		}
		return nil, nil
	}
	return r
}

func TestResolverNeverChoosesTheWrongProject(t *testing.T) {
	for _, c := range []struct{ rule, directory, names, want string }{
		{"the name of a VM", "", "db", "db"},
		{"the directory decides", "blog", "db", "blog-db"},
		{"all replicas", "shop", "web", "web-1 web-2"},
		{"each VM once", "shop", "web web-2", "web-1 web-2"},
		{"a container_name", "blog", "shop_postgres", "db"},
		{"Compose's name of a container", "", "shop-web-2", "web-2"},
		{"the only such service", "", "queue", "queue-1"},
		{"the replicas in a pod", "shop", "worker", "app-pod/worker-1 app-pod/worker-2"},
		{"the name of a container", "", "worker-2", "app-pod/worker-2"},
		{"an unknown name", "shop", "other", "other"},
		{"two such services", "", "web", "the projects shop and blog both have a service named web"},
		{"before the first deploy", "wiki", "db", "db of the project wiki is not deployed"},
	} {
		stop := StopCmd{Names: strings.Fields(c.names)}
		err := stop.ResolveNames(resolverIn(c.directory))
		got := strings.Join(stop.Names, " ")
		if err != nil {
			got = failure.AsFailure(err).What
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.rule, got, c.want)
		}
	}
}

func TestExecChoosesReplicaByIndex(t *testing.T) {
	exec := ExecCmd{Words: []string{"web", "true"}, IndexFlag: IndexFlag{Index: 2}}
	if err := exec.ResolveNames(resolverIn("shop")); err != nil || exec.Words[0] != "web-2" {
		t.Errorf("got %v, %v", exec.Words, err)
	}
}

func TestRmRefusesNameWithTwoMeanings(t *testing.T) {
	rm := RmCmd{Names: []string{"db"}}
	if err := rm.ResolveNames(resolverIn("blog")); err == nil {
		t.Errorf("got %v", rm.Names)
	}
}

func TestRmFindsNoServiceOfAnotherDirectory(t *testing.T) {
	rm := RmCmd{Names: []string{"queue"}}
	if err := rm.ResolveNames(resolverIn("")); err != nil || rm.Names[0] != "queue" {
		t.Errorf("got %v, %v", rm.Names, err)
	}
}

func TestRmTakesPodOnlyForAllItsContainers(t *testing.T) {
	for names, want := range map[string]string{"app worker": "app-pod", "app worker-1": "app-pod/app app-pod/worker-1"} {
		rm := RmCmd{Names: strings.Fields(names)}
		if err := rm.ResolveNames(resolverIn("shop")); err != nil || strings.Join(rm.Names, " ") != want {
			t.Errorf("%s: got %v and %v, want %s", names, rm.Names, err, want)
		}
	}
}
