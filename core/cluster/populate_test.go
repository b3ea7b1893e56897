package cluster

import (
	"slices"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// recovered returns the restored cluster, in which some volumes are to get their data from a backup.
func (s *scene) recovered(volumes ...string) *scene {
	s = s.rejoined()
	s.confirmOld(fields{"NoOtherMachines": false})
	for _, name := range volumes {
		source := &logv1.PopulateSource{BackupId: "b1", SavedUid: s.Volume(name).Uid, SizeMib: 30}
		s.accept(acceptOp(&logv1.VolumeChoice{Name: name, PopulateFrom: source}))
	}
	return s
}

func (s *scene) populateOp(volume string) *logv1.PopulateVolumeOp {
	return &logv1.PopulateVolumeOp{Uid: s.Volume(volume).Uid}
}

func TestVMStartsWhenAllItsVolumesArePopulated(t *testing.T) {
	s := storeScene(t).recovered("store", "logs")
	s.accept(s.populateOp("store"))
	host := s.Volume("store").Node
	wantEqual(t, s.Volume("logs").Node, host)

	s.reportVolumes(host, s.writtenFile("store"))
	s.wantVM("web", fields{"Placement": nil, "Status.Reason": vocab.DisksRestoring})

	s.reportVolumes(host, s.writtenFile("store"), s.writtenFile("logs"))
	s.wantHost("web", host)
	s.refuse(s.populateOp("store"), codePrecondition, text.NothingToPopulate, s.Volume("store").Uid)
}

func TestSurvivingFileDoesNotPassForAnUnpopulatedVolume(t *testing.T) {
	s := storeScene(t)
	survivor := s.writtenFile("store")
	s = s.recovered("store", "logs")
	s.accept(s.populateOp("store"))

	host := s.Volume("store").Node
	s.reportVolumes(host, survivor)
	wantFields(t, s.Volume("store"), fields{"IsCreated": false})
	wantEqual(t, len(s.NodeByName(host).Host.OrphanVolumes), 1)
}

func TestPopulateWaitsForTheUnlocatedVolumesOfItsVM(t *testing.T) {
	s := storeScene(t).recovered("store")
	wantEqual(t, len(slices.Collect(s.VolumesToPopulate)), 0)
	s.refuse(s.populateOp("store"), codePrecondition, text.NoHostToPopulate, "store")

	s.reportVolumes("bee", s.writtenFile("logs"))
	s.accept(acceptOp(ChoiceOf("logs", s.Volume("logs").GetLocating().Found[0])))
	s.accept(s.populateOp("store"))
	wantEqual(t, s.Volume("store").Node, "bee")
}

func TestPopulateSparesTheHostOfASurvivingFile(t *testing.T) {
	for survivor, other := range map[string]string{"ant": "bee", "bee": "ant"} {
		s := storeScene(t)
		s.accept(volumeOp("archive", 30, survivor))
		s = s.recovered("store", "logs")
		s.reportVolumes(survivor, s.writtenFile("archive"))
		s.reportVolumes(other)

		s.accept(s.populateOp("store"))
		wantEqual(t, s.Volume("store").Node, other)
	}
}

func TestFailedPopulateChoosesNoHost(t *testing.T) {
	s := storeScene(t).recovered("store", "logs")
	s.accept(edited(s.populateOp("store"), fields{"Error": "no route"}))
	wantFields(t, s.Volume("store"), fields{"Node": "", "Status.Message": text.PopulateFailed.With("no route")})
}

func TestVolumesOfUrgentVMsArePopulatedFirst(t *testing.T) {
	s := newScene(t, "ant", "bee")
	for _, name := range []string{"archive", "logs", "store"} {
		s.accept(volumeOp(name, 30, "ant"))
	}
	s.runVM("web", statelessSpec(fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "logs"}}}))
	s.runVM("db", statelessSpec(fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "store"}}, "Priority": 5}))

	var order []string
	for volume := range s.recovered("archive", "logs", "store").VolumesToPopulate {
		order = append(order, volume.Name)
	}
	if want := []string{"store", "logs", "archive"}; !slices.Equal(order, want) {
		t.Errorf("the order is %v, want %v", order, want)
	}
}

func TestPlacedVMCannotGetAnUnpopulatedVolume(t *testing.T) {
	s := storeScene(t)
	s.accept(volumeOp("archive", 30, "ant"))
	s = s.recovered("archive")
	s.runVM("new", statelessSpec())

	spec := statelessSpec(fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "archive"}}})
	s.refuse(&logv1.UpdateVMOp{Name: "new", Spec: spec}, codePrecondition, text.VolumeStillUnpopulated, "archive")
}

func TestVolumeIsPopulatedAlthoughItsVMHasLostAShare(t *testing.T) {
	s := newScene(t, "ant", "bee")
	allowShares := func(host string) {
		facts := edited(clone(s.node(host).Host.Facts), fields{"Shares": true, "AllowPaths": []string{"/srv"}})
		s.reportFrom(host, &logv1.HostReportOp{Facts: facts})
	}
	allowShares("ant")
	s.accept(volumeOp("store", 30, "ant"))
	s.runVM("web", statelessSpec(fields{
		"Volumes": []*blixardv1.VolumeMount{{Volume: "store"}},
		"Shares":  []*blixardv1.Share{{Tag: "www", Source: "/srv/www"}},
	}))

	s = s.recovered("store")
	s.loseHost("ant")
	s.accept(s.populateOp("store"))
	s.reportVolumes("bee", s.writtenFile("store"))
	s.wantVM("web", fields{"Placement": nil, "Status.Reason": vocab.ShareMissing})

	allowShares("bee")
	s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true})
	s.wantHost("web", "bee")
}

func TestRepositoryStaysUntilAllVolumesArePopulated(t *testing.T) {
	s := storeScene(t)
	s.accept(enableOp("first"))
	s = s.recovered("store", "logs")

	s.refuse(enableOp("second"), codePrecondition, text.RepositoryStillNeeded)
	s.accept(enableOp("first"))
}
