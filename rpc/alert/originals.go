package alert

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ofOriginals returns the alerts about the old services of taken-over VMs. It sorts blocks.
func ofOriginals(view *cluster.State, blocks []*blixardv1.BlockedService) (alerts []*blixardv1.Alert) {
	slices.SortFunc(blocks, func(a, b *blixardv1.BlockedService) int { return strings.Compare(a.Vm, b.Vm) })
	for _, block := range blocks {
		if view.VMByUID(block.VmUid) == nil { // deleted since the host was asked
			continue
		}

		if block.Active != "" {
			alerts = append(alerts, &blixardv1.Alert{
				Type:    originalActive,
				Subject: "vm/" + block.Vm,
				Message: fmt.Sprintf("the original of the VM %s is active on %s: %s", block.Vm, block.Node, block.Active),
				Advice: fmt.Sprintf("run '%s' on %s, or shut down a guest that was started by hand; then restart the VM, which may have lost its tap",
					advice.Command{"systemctl", "stop", block.Service}, block.Node),
			})
		}
		if block.Ineffective != "" {
			alerts = append(alerts, &blixardv1.Alert{
				Type:    originalNotBlocked,
				Subject: "vm/" + block.Vm,
				Message: fmt.Sprintf("the original of the VM %s could start on %s: %s", block.Vm, block.Node, block.Ineffective),
				Advice:  advice.AllowBlock.With().String(),
			})
		}
	}
	return alerts
}
