package hostapi

import (
	"context"
	"encoding/base64"
	"net/http"
	"regexp"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// An operator has confirmed that the machines of the old cluster stay off, but one may be switched on again. So the
// leader of a restored cluster keeps sending them the proof of its generation. An old machine can't recognise the
// new servers, so it verifies the proof, and not its sender.

const (
	proofHeader = "Blixard-Restore-Proof"
	// serverHeader has the address at which the machine can rejoin. The proof does not cover it.
	serverHeader = "Blixard-Restore-Server"

	// oldMachineInterval is the pause between two rounds of calls, and the limit for one call.
	oldMachineInterval = 3 * time.Second
	maxOldMachineCalls = 64
)

// plainAddress matches the addresses that are safe in a command which a user may paste.
var plainAddress = regexp.MustCompile(`^[\w\[][\w.:\]-]{1,300}$`)

// ProofHandler serves gate.RestoredPath. The function gets an unverified proof and the address of its sender, and
// reports whether the proof is valid.
type ProofHandler func(proof []byte, server string) bool

func (take ProofHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	server := r.Header.Get(serverHeader)
	if !plainAddress.MatchString(server) {
		server = "ADDRESS"
	}

	proof, err := base64.StdEncoding.DecodeString(r.Header.Get(proofHeader))
	if err != nil || !take(proof, server) {
		http.Error(w, "the request has no proof of a newer generation of this node's cluster", http.StatusForbidden)
	}
}

// CallOldMachines sends the proof of a confirmed restore to the machines that have not rejoined, whenever this node
// is the leader. CallOldMachines returns when ctx ends.
func CallOldMachines(ctx context.Context, node backend.Node, t *mtls.TLS) {
	for {
		if !ctxtime.Sleep(ctx, oldMachineInterval) {
			return
		}

		status := node.Status()
		if !status.Leading {
			continue
		}
		view, err := node.Read(ctx, staleRead)
		if err != nil {
			continue
		}

		recovery := view.Meta().GetRecovery()
		if recovery.GetConfirmed() {
			sendProofs(ctx, t, recovery, view.Node(status.Identity.ID).GetAddress())
		}
	}
}

// sendProofs calls each old machine once. server is the address at which the machines can rejoin.
func sendProofs(ctx context.Context, t *mtls.TLS, recovery *logv1.Recovery, server string) {
	var calls sync.WaitGroup
	defer calls.Wait()

	slots := make(chan struct{}, maxOldMachineCalls)
	for _, machine := range recovery.OldMachines {
		slots <- struct{}{}
		calls.Go(func() {
			defer func() { <-slots }()
			_ = sendProof(ctx, t, machine, recovery.Proof, server) // the machine is expected to be off
		})
	}
}

func sendProof(ctx context.Context, t *mtls.TLS, machine *logv1.Node, proof []byte, server string) error {
	ctx, cancel := context.WithTimeout(ctx, oldMachineInterval)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+machine.Address+gate.RestoredPath, nil)
	if err != nil {
		return err
	}
	request.Header.Set(proofHeader, base64.StdEncoding.EncodeToString(proof))
	request.Header.Set(serverHeader, server)

	// The machine is not a member of this generation, so only the key in its old record can verify it.
	transport := client.Transport(t.WithKeys([]mtls.Contact{{Key: machine.Key}}))
	transport.DisableKeepAlives = true
	defer transport.CloseIdleConnections()

	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}
