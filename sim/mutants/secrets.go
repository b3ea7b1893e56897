package mutants

import (
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
)

// A VM with a secret moves, and then gets a spec without it. A user tries to delete the secret at each step.
func useSecret(s *sim.Story) {
	try := func(op proto.Message) { s.Do(client.NewOperation(op)) }
	try(&logv1.PutSecretOp{Name: "other", Encrypted: []byte("x")})
	try(&logv1.PutSecretOp{Name: "key", Encrypted: []byte("first")})
	try(&logv1.PutSecretOp{Name: "key", Encrypted: []byte("second"), Replace: true})
	try(&logv1.ResealSecretOp{Name: "key", Encrypted: []byte("first again"), Replaces: []byte("first")})

	s.UploadImage()
	spec := sim.ImageVM()
	spec.Secrets = []*blixardv1.SecretMount{{Secret: "key"}}
	try(&logv1.CreateVMOp{Name: "web", Spec: spec})
	try(&logv1.DeleteSecretOp{Name: "key"})
	s.AwaitRunning("web")
	try(&logv1.MigrateVMOp{Name: "web"})
	s.Wait(time.Minute)

	try(&logv1.UpdateVMOp{Name: "web", Spec: sim.ImageVM()})
	try(&logv1.UpdateVMOp{Name: "web", Spec: sim.ImageVM(), Restart: true})
	try(&logv1.DeleteSecretOp{Name: "key"})
	s.Wait(time.Minute)

	mustSend(s, &logv1.DeleteSecretOp{Name: "key"})
	try(&logv1.RollbackVMOp{Name: "web"})
	s.CheckEnd()
}
