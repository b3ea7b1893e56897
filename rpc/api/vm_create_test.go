package api_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

// Most answers to a create are made without the state, and must not lack anything for that.
func TestCreateAnswersLikeGet(t *testing.T) {
	t.Parallel()
	first := &rpctest.Node{}
	second := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, first, second)
	w.BootHost(first.ID)
	w.BootHost(second.ID)
	services := rpctest.Dial(t, nil, first).API

	volume := &blixardv1.CreateVolumeRequest{Name: "data", Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 20, Copies: 2}}
	if _, err := services.Volume.CreateVolume(t.Context(), volume); err != nil {
		t.Fatal(err)
	}

	type request = blixardv1.CreateVMRequest
	cases := map[string]func(*request){
		"placed":    func(*request) {},
		"stopped":   func(r *request) { r.Stopped = true },
		"too-large": func(r *request) { r.Spec.MemoryBytes = 1 << 40 },
		"process":   func(r *request) { r.Spec = rpctest.PublicSpec() },
		"copies":    func(r *request) { r.Spec.Copies = 2 },
		"volume": func(r *request) {
			r.Spec.Copies = 0
			r.Spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data"}}
		},
	}
	for name, change := range cases {
		t.Run(name, func(t *testing.T) {
			boot := &blixardv1.BootImage{Kernel: w.AnnounceKernel(), Disks: []*blixardv1.Disk{{Name: "root", SizeBytes: 1 << 20}}}
			create := &request{Name: name, Spec: &blixardv1.VMSpec{
				Source:     &blixardv1.VMSpec_Boot{Boot: boot},
				Interfaces: []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}},
				Copies:     1,
			}}
			change(create)

			created, err := services.VM.CreateVM(t.Context(), create)
			if err != nil {
				t.Fatal(err)
			}
			stored, err := services.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: name})
			if err != nil {
				t.Fatal(err)
			}
			if !proto.Equal(created, stored) {
				t.Errorf("the create answers with\n%v\nbut the VM is\n%v", created, stored)
			}
		})
	}
}
