package api

const MaxWatchItems = maxWatchItems

var LocateVolume = locateVolume
