package backup

import (
	"fmt"
	"sync/atomic"
	"time"
	_ "time/tzdata" // each server must have the zone that one of them has accepted

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/rpc/apierr"
)

// CheckTimeZone returns an INVALID refusal unless name is empty, or a zone of the IANA database such as Europe/Berlin.
func CheckTimeZone(name string) error {
	dependsOnServer := name == "Local" || name == "localtime"
	if _, err := time.LoadLocation(name); err != nil || dependsOnServer {
		return apierr.Invalid("time_zone", fmt.Sprintf("%.80q is not a time zone", name), "use a name such as Europe/Berlin or UTC")
	}
	return nil
}

// ClockAt returns a moment in the time zone of the cluster's backups.
func ClockAt(view *cluster.State, now time.Time) corebackup.Clock {
	location := loadZone(view.BackupConfig().GetSettings().GetTimeZone())
	zone := func(unix int64) int64 {
		_, offset := time.Unix(unix, 0).In(location).Zone()
		return int64(offset)
	}
	return corebackup.Clock{Now: now.Unix(), Zone: zone}
}

// lastZone saves the worker from reading a file each second.
var lastZone atomic.Pointer[time.Location]

func loadZone(name string) *time.Location {
	if last := lastZone.Load(); last != nil && last.String() == name {
		return last
	}

	location, err := time.LoadLocation(name)
	if err != nil {
		// The zone is newer than this program. A backup at the wrong hour is better than none.
		return time.UTC
	}
	lastZone.Store(location)
	return location
}
