package driver

import "time"

// ButtonRetry is the interval at which the power button is pressed again until the guest has ended. A press is lost
// until the guest listens for it, and the stop would then end in a kill. No time limit fits, because a busy host can
// take minutes for a boot. Extra presses do not disturb a shutdown.
const ButtonRetry = time.Second
