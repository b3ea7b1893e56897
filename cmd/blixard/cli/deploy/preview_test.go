package deploy

import (
	"slices"
	"testing"
)

func TestUnitThatStopsAndStartsIsShownAsRestarted(t *testing.T) {
	got := describeUnits(`would stop the following units: nginx.service, old.service
would NOT stop the following changed units: getty@tty1.service
would activate the configuration...
would reload the following units: dbus.service
would restart the following units: sshd.service
would start the following units: nginx.service
would start the following units: new.timer
`)
	want := []string{
		"will stop old.service",
		"will restart nginx.service, sshd.service",
		"will reload dbus.service",
		"will start new.timer",
		"will not restart the changed getty@tty1.service",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the lines are %q, want %q", got, want)
	}
}
