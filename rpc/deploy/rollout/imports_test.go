package rollout

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func importedVolume(name, state string) *blixardv1.Volume {
	return &blixardv1.Volume{Name: name, Spec: &blixardv1.VolumeSpec{}, Annotations: map[string]string{ImportAnnotation: state}}
}

func (c *fake) planOf(project *Project) *Plan {
	c.t.Helper()
	p, err := NewPlan(project, &c.Cluster, Options{})
	if err != nil {
		c.t.Fatal(err)
	}
	return p
}

func TestPlanAdoptsOnlyCompleteImportThatItDeclares(t *testing.T) {
	c := newFake(t, 1)
	project := shop(service("db", "d:1", "data"))
	c.Volumes = []*blixardv1.Volume{importedVolume("data", ImportUnfinished)}
	c.refuses(project, "has not finished")

	c.Volumes[0] = importedVolume("data", "2026-01-01T00:00:00Z")
	if p := c.planOf(project); len(p.Setup) != 1 || !p.owns(p.Setup[0].(projectResource)) {
		t.Errorf("the volume is not adopted: %v", p.Setup)
	}

	project.Volumes[0].External = true
	if p := c.planOf(project); len(p.Setup) != 0 {
		t.Errorf("the external volume is changed: %v", p.Setup)
	}
}

func TestVolumeOfImageCanBeImportedBeforeThePull(t *testing.T) {
	c := newFake(t, 1)
	project := shop(service("db", "d:1"))
	p := c.planOf(project)
	name := p.NewVolumeAt(p.Changes()[0], "/db")

	c.Volumes = []*blixardv1.Volume{importedVolume(name, "2026-01-01T00:00:00Z")}
	config := &blixardv1.ContainerConfig{Volumes: []string{"/db"}}
	c.Images = map[string]*blixardv1.Image{"d:1": {Spec: &blixardv1.ImageSpec{Container: config}}}
	p = c.planOf(project)
	db := p.Changes()[0]
	if !mounts(db.Spec, name) || p.NewVolumeAt(db, "/db") != "" {
		t.Errorf("the VM does not get the imported volume %q: %v", name, db.Spec.Volumes)
	}
}

func TestVolumeOfSkippedServiceIsNotCreated(t *testing.T) {
	project := shop(service("web", "w:1"))
	project.Skipped = []string{"db"}
	newFake(t, 1).expect(project, Options{}, "+web up:web")
}

func TestVolumeOfSkippedServiceWithoutVMIsNotDeleted(t *testing.T) {
	c := newFake(t, 1)
	whole := shop(service("db", "d:1", "data"))
	whole.Volumes[0].PerReplica = true
	c.expect(whole, Options{}, "+data-db-1 +db up:db")
	c.expect(whole, Options{Down: true}, "-db")

	part := shop(service("web", "w:1"))
	part.Volumes = whole.Volumes
	part.Skipped = []string{"db"}
	c.expect(part, Options{DeleteData: true}, "+web up:web")
}

func TestInactiveProfileKeepsOnlyItsOwnVolumes(t *testing.T) {
	c := newFake(t, 1)
	whole := shop(service("db", "d:1", "data"))
	c.expect(whole, Options{}, "+data +db up:db")
	c.expect(whole, Options{Down: true}, "-db")

	part := shop(service("web", "w:1"))
	part.Volumes = nil
	part.Skipped = []string{"db"}
	part.Unselected = whole.Services
	c.expect(part, Options{DeleteData: true}, "+web up:web")

	part.Unselected = []*Service{service("db", "d:1")}
	c.expect(part, Options{DeleteData: true}, "-data await:data")
}

func TestPlanWarnsOfImportWithoutTheProjectsPrefix(t *testing.T) {
	c := newFake(t, 1)
	c.Volumes = []*blixardv1.Volume{importedVolume("data", "2026-01-01T00:00:00Z")}
	project := shop(service("db", "d:1", "shop_data"))
	project.Volumes[0].Create.Name = "shop_data"

	if warnings := c.planOf(project).Warnings; len(warnings) != 1 {
		t.Errorf("db would start without its data, and the warnings are %q", warnings)
	}
}
