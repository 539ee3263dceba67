<?php

// Counts requests in a session, prints the count, destroys the session and prints the count again.
// Each session_start() opens a new connection, as a request does.
ob_start();
foreach (range(1, (int) $argv[1]) as $request) {
    session_start();
    $_SESSION['count'] = ($_SESSION['count'] ?? 0) + 1;
    if ($request % 100 === 0) {
        session_regenerate_id(true);
    }
    session_write_close();
    if ($request % 10 === 0) {
        // A request that changes nothing only renews the session's expiry.
        session_start();
        session_write_close();
    }
}
session_start();
[$id, $count] = [session_id(), $_SESSION['count']];
session_destroy();
session_id($id);
session_start();
echo "$count, then ", $_SESSION['count'] ?? 0, "\n";
