package rollout

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *fake) addHost(name string, cpus uint32, controllers ...string) {
	status := &blixardv1.NodeStatus{Host: true, Capacity: &blixardv1.NodeResources{Vcpus: cpus}, CgroupControllers: controllers}
	c.Nodes = append(c.Nodes, &blixardv1.Node{Name: name, Status: status})
}

func between(reservationMiB, limitMiB uint64) MemoryRange {
	return MemoryRange{ReservationBytes: reservationMiB << 20, LimitBytes: limitMiB << 20}
}

func composeService(written, byKey MemoryRange) *Service {
	s := service("web", "nginx")
	s.Recreate = RecreateIfChanged
	s.Spec.MemoryBytes = written.LimitBytes
	s.Spec.MemoryReservationBytes = written.ReservationBytes
	s.Growth = &Growth{HasMemoryLimit: written.LimitBytes != 0, DefaultMemory: byKey}
	return s
}

func wantNote(t *testing.T, p *Plan, part string) {
	t.Helper()
	if notes := strings.Join(p.Notes, "\n"); !strings.Contains(notes, part) {
		t.Errorf("the notes lack %q:\n%s", part, notes)
	}
}

func TestComposeServiceGetsTheSizeThatItsFileOmits(t *testing.T) {
	cases := []struct {
		name                     string
		hasPlainHost             bool
		written, key, flag, want MemoryRange
		note                     string
	}{
		{name: "no limit", want: between(128, 2048)},
		{name: "a limit reserves no more", written: between(0, 8192), want: between(128, 8192)},
		{name: "a small limit", written: between(0, 64), want: between(64, 64)},
		{name: "a large reservation is not a limit", written: between(4096, 0), want: between(4096, 8192)},
		{name: "the key", key: between(256, 1024), want: between(256, 1024)},
		{name: "the flag overrides the key", key: between(256, 1024), flag: between(64, 4096), want: between(64, 4096)},
		{name: "a host can't overcommit", hasPlainHost: true, note: "a fixed 512 MiB"},
		{name: "the key applies there too", hasPlainHost: true, key: between(256, 1024), want: between(256, 1024), note: "its whole memory limit"},
	}
	for _, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			c := newFake(t, 0)
			c.addHost("n1", 8, "memory")
			if test.hasPlainHost {
				c.addHost("n2", 8)
			}

			p, err := NewPlan(shop(composeService(test.written, test.key)), &c.Cluster, Options{DefaultMemory: test.flag})
			if err != nil {
				t.Fatal(err)
			}
			if got := sizeOf(p.Changes()[0].Spec).memory; got != test.want {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
			wantNote(t, p, test.note)
		})
	}
}

func deployUnlimited(t *testing.T) (*fake, *Project) {
	c := newFake(t, 0)
	c.addHost("n1", 3, "memory")
	project := &Project{Name: "shop", Services: []*Service{composeService(MemoryRange{}, MemoryRange{})}}
	c.expect(project, Options{}, "+web up:web")
	return c, project
}

func TestSmallerHostResizesNoService(t *testing.T) {
	c, project := deployUnlimited(t)
	c.addHost("n2", 1)
	c.expect(project, Options{}, "")
	want := size{memory: defaultMemory, vcpus: 3, reservedVCPUs: 1}
	if got := sizeOf(c.VMs[0].Spec); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestPlanProposesReservation(t *testing.T) {
	c, project := deployUnlimited(t)
	c.VMs[0].Status.MemoryExcess = &blixardv1.MemoryExcess{Vm: "web", ProposedBytes: 640 << 20}
	wantNote(t, c.expect(project, Options{}, ""), "Reserve 640m")
}

func (c *fake) firstChange(project *Project, o Options) *Change {
	p, err := NewPlan(project, &c.Cluster, o)
	if err != nil {
		c.t.Fatal(err)
	}
	return p.Changes()[0]
}

func TestOtherDefaultSizeKeepsWritableLayer(t *testing.T) {
	c, project := deployUnlimited(t)
	if change := c.firstChange(project, Options{DefaultMemory: between(256, 4096)}); !change.Updates() || change.Recreates() {
		t.Errorf("update: %t, new layer: %t", change.Updates(), change.Recreates())
	}
}

func TestNewReservationKeepsLimitBesidePlainHost(t *testing.T) {
	c, project := deployUnlimited(t)
	c.addHost("n2", 1)
	project.Services[0] = composeService(between(448, 0), MemoryRange{})
	want := size{memory: between(448, 2048), vcpus: 3, reservedVCPUs: 1}
	if got := sizeOf(c.firstChange(project, Options{}).Spec); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
