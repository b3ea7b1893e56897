package guestconn

import (
	"context"
	"fmt"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// How long a guest may boot before its agent takes the secrets.
var (
	secretsTimeout      = 10 * time.Minute
	unknownAgentTimeout = time.Minute
)

// SetSecrets passes secrets to the agent of a booting guest, with retries. hasAgent is false if the guest may lack one.
func (a *Agents) SetSecrets(ctx context.Context, run string, list []agent.Secret, hasAgent bool) error {
	timeout := unknownAgentTimeout
	if hasAgent {
		timeout = secretsTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for {
		err := a.setSecretsOnce(ctx, run, list)
		if err == nil || isFromAgent(err) {
			return err
		}

		if !ctxtime.Sleep(ctx, agentRetry) {
			return fmt.Errorf("no agent has responded within %s; secrets require Blixard's agent in the guest", timeout)
		}
	}
}

func (a *Agents) setSecretsOnce(ctx context.Context, run string, list []agent.Secret) error {
	alwaysAlive := func() bool { return true }
	if err := a.WaitUntilUp(ctx, run, alwaysAlive); err != nil {
		return err
	}
	return a.WithConn(ctx, run, func(c *agent.Client) error { return c.SetSecrets(ctx, list) })
}
