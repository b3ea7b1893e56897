package main

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *VMMigrateCmd) Run(s *session) error {
	if c.Cancel {
		if c.To != "" || c.Offline || c.Within != 0 {
			return failure.Usagef("--cancel cannot be combined with --to, --offline or --within")
		}
		return s.changeVMs("cancel the move of", c.Names, nil, func(id, name string) (vmResponse, error) {
			return s.API.VM.CancelVMMigration(s.ctx, &blixardv1.CancelVMMigrationRequest{RequestId: id, Name: name})
		}, untilConditions(blixardv1.VMCondition_VM_CONDITION_NOT_MIGRATING))
	}
	return s.changeVMs("move", c.Names, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.MigrateVM(s.ctx, &blixardv1.MigrateVMRequest{
			RequestId: id, Name: name, Node: c.To, Offline: c.Offline, Timeout: durationpb.New(c.Within)})
	}, untilConditions(blixardv1.VMCondition_VM_CONDITION_MIGRATED))
}

// migrationText returns one line with the progress of a migration, or why the last one failed.
func migrationText(m *blixardv1.VMMigration) string {
	s := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(m.GetState().String(), "MIGRATION_STATE_"), "_", " "))
	text := "Move from " + m.GetFrom()
	if m.GetTo() != "" {
		text += " to " + m.GetTo()
	}
	text += ": " + s
	if m.GetMessage() != "" {
		text += ": " + m.GetMessage()
	}
	if m.GetSentBytes() > 0 && m.GetState() == blixardv1.MigrationState_MIGRATION_STATE_SENDING {
		text += fmt.Sprintf(" (%d MiB sent, %d left)", m.GetSentBytes()>>20, m.GetRemainingBytes()>>20)
	}
	return text
}
