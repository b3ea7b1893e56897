<?php
// A client sends one line, and gets one. The line is a number to commit, "list" or "check".

const STORE = 'unix:///data/store.sock';

// In WAL mode, the programs share locks and a mapped file, so they need one kernel.
$db = new PDO('sqlite:/data/ledger.db');
$db->exec('pragma journal_mode = wal; pragma synchronous = full');

function column($sql) {
    return implode(' ', $GLOBALS['db']->query($sql)->fetchAll(PDO::FETCH_COLUMN));
}

function insert($id) {
    $GLOBALS['db']->exec('insert into records values (' . (int) $id . ')');
}

function serve($address, $answer) {
    $listener = stream_socket_server($address) or exit(1);
    while ($client = stream_socket_accept($listener, -1)) {
        stream_set_timeout($client, 5);
        if ($line = fgets($client)) {
            @fwrite($client, $answer(trim($line)) . "\n");
        }
        fclose($client);
    }
}

// commit writes even numbers itself, and leaves odd ones to the store. The answer is the number, if it is in the table.
function commit($id) {
    if ($id % 2 == 0) {
        insert($id);
    } elseif ($store = @stream_socket_client(STORE)) {
        fwrite($store, "$id\n");
        fgets($store);
    }
    return column("select id from records where id = $id");
}

echo "$argv[1] has started\n";
switch ($argv[1]) {
    case 'migrate':
        $db->exec('create table if not exists records (id integer primary key)');
        break;
    case 'store':
        @unlink('/data/store.sock');
        serve(STORE, 'insert');
        break;
    case 'front':
        serve('tcp://0.0.0.0:7100', fn ($line) => match ($line) {
            'list' => column('select id from records'),
            'check' => column('pragma integrity_check'),
            default => commit((int) $line),
        });
}
