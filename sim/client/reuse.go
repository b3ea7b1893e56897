package client

import (
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// ReuseRequestID sends different requests with one id to two servers, and checks that neither gets the answer of the other.
// Each deletes a VM that never exists, so the models of the checkers don't depend on which one is executed.
func (p *Pool) ReuseRequestID(first, second *world.Machine, after time.Duration) {
	w := p.w
	careless := &client{rand: chance.Stream(w.Config.Seed, w.UniqueName("reused id"))}
	id := careless.requestID(w.Newest.Index)

	send := func(server *world.Machine, name, otherName string) {
		cmd := commandOf(&logv1.DeleteVMOp{Name: name})
		cmd.PayloadHash = logv1.Encode(cmd)
		cmd.Principal = "a careless user"
		cmd.RequestId = id

		check := func(response world.Response) {
			if response.Reply == nil {
				return
			}
			refusal := response.Reply.Response.GetError()
			if strings.Contains(refusal.GetMessage(), otherName) {
				w.FailRun("a request gets its own answer", "%s answers the deletion of %s with: %s", server.Name, name, refusal.Message)
			}
		}
		input := core.Request{Command: cmd, Timeout: int64(world.AttemptTimeout)}
		w.DeliverRequest(&world.Request{Server: server, Input: input, Rand: careless.rand, OnResponse: check})
	}

	send(first, "absent-a", "absent-b")
	w.RunLater(int64(after), func() {
		if w.Phase == world.Safety {
			send(second, "absent-b", "absent-a")
		}
	})
}
