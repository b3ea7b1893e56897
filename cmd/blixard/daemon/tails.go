package daemon

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/tails"
	"github.com/blixard/blixard/vmm/executor"
)

// tailSource is the tails.Source of an executor.
type tailSource struct{ *executor.Host }

func (s tailSource) ReadTails(uid string, after map[string]string) (updates []tails.Update) {
	instance, logs, err := s.NewestOutput(uid, after, tails.OutputBytes)
	if err != nil {
		return nil // the VM is being removed, or a later round reads its logs
	}

	incarnation := &logv1.Incarnation{Generation: instance.Generation, Index: instance.Index}
	for container, newest := range logs {
		update := tails.Update{UID: uid, Container: container, Incarnation: incarnation, Data: newest.Data, Position: newest.Position}
		if newest.Continues {
			update.After = after[container]
		}
		updates = append(updates, update)
	}
	return updates
}
