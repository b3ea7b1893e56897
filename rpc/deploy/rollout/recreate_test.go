package rollout

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestOnlyChangesOfTheContainerRecreateIt(t *testing.T) {
	for _, c := range []struct {
		name      string
		change    func(*Service)
		recreates bool
	}{
		{"nothing", func(*Service) {}, false},
		{"a variable", func(s *Service) { s.Spec.GetImage().Env = map[string]string{"A": "1"} }, true},
		{"a label", func(s *Service) { s.Labels = map[string]string{"a": "1"} }, true},
		{"--force-recreate", func(s *Service) { s.Recreate = RecreateAlways }, true},
		{"the form of a mount", func(s *Service) {
			s.Spec.GetImage().Files[0].MountPoint = BundleDir
			s.Spec.GetImage().Guest = &blixardv1.GuestOptions{Binds: []string{BundleDir + "/0:/conf"}}
		}, false},
		{"the copies", func(s *Service) { s.Spec.Copies = 2 }, false},
		{"the hosts", func(s *Service) { s.Spec.Require = map[string]string{"zone": "a"} }, false},
		{"the content of a file", func(s *Service) { s.Spec.GetImage().Files[0].Source = &blixardv1.ImageRef{Digest: "new"} }, false},
	} {
		web := service("web", "web:1")
		web.Recreate = RecreateIfChanged
		web.Spec.GetImage().Files = []*blixardv1.MountedFiles{{MountPoint: "/conf"}}
		cluster := newFake(t, 1)
		cluster.expect(shop(web), Options{}, "+data +web up:web")

		c.change(web)
		plan, err := NewPlan(shop(web), &cluster.Cluster, Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := plan.Changes()[0].Recreates(); got != c.recreates {
			t.Errorf("%s: Recreates() = %v", c.name, got)
		}
	}
}

func TestDownOfComposeKeepsCopiedDirectories(t *testing.T) {
	cluster := newFake(t, 1)
	for _, name := range []string{"shop_local-photos-0123abcd", "shop_local-data"} {
		cluster.Volumes = append(cluster.Volumes, &blixardv1.Volume{Name: name, Project: "shop", Annotations: Record{}.annotate(nil)})
	}
	cluster.expect(shop(), Options{Down: true, DeleteData: true, KeepDirectories: true}, "-shop_local-data await:shop_local-data")
}
