package logcluster

// Dial lets the tests connect to a broker in memory.
var Dial = &dial
