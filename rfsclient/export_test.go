package rfsclient

// OpenSession is Open for a connection whose transport a test can cut.
var OpenSession = openSession
