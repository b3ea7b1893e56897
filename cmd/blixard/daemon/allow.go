package daemon

import (
	"slices"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
)

// AllowStore changes the values of --allow and --allow-input that commands have stored for the node.
type AllowStore interface {
	// IsUsed reports whether the node gets its flags from the store.
	IsUsed() bool
	// Replace stores other values, and applies them to the node's Config.
	Replace(allow, inputs []string) error
}

func (d *daemon) hasAllowStore() bool { return d.cfg.AllowStore != nil && d.cfg.AllowStore.IsUsed() }

// checkAllowed returns an error if a join has invalid flags, or flags that the node lacks and can't get.
// A member can't get any, because the repetition of a join doesn't start its node again.
func (d *daemon) checkAllowed(joining api.Joining, isMember bool) error {
	if missing := d.missingFlags(joining); len(missing) > 0 {
		if isMember || !d.hasAllowStore() {
			return failedPrecondition(advice.Command(missing).String()+" can't be applied: the node is already running with other settings",
				"add that to the node's configuration or its 'blixard serve', restart the node, and repeat the command")
		}
	}

	next := *d.cfg
	next.Allow = joining.Allow
	next.Nix.AllowInputs = joining.AllowInputs
	if err := next.Validate(); err != nil {
		return apierr.Invalid("", err.Error(), "")
	}
	return nil
}

// missingFlags returns the flags of a join that the node's configuration lacks.
func (d *daemon) missingFlags(joining api.Joining) []string {
	var missing []string
	for _, kind := range joining.Allow {
		if !slices.Contains(d.cfg.Allow, kind) {
			missing = append(missing, "--allow="+kind)
		}
	}
	for _, input := range joining.AllowInputs {
		if !slices.Contains(d.cfg.Nix.AllowInputs, input) {
			missing = append(missing, "--allow-input="+input)
		}
	}
	return missing
}

// replaceAllowed gives the node the flags of a join, if it gets its flags from the store.
func (d *daemon) replaceAllowed(joining api.Joining) error {
	if !d.hasAllowStore() {
		return nil
	}
	return d.cfg.AllowStore.Replace(joining.Allow, joining.AllowInputs)
}
