# Appends consecutive numbers to its output, and to NAME.out in its working directory and in /tmp.
# It keeps neither file open. SIGUSR2 makes it read ~/carry-unused, and SIGUSR1 ends it.
my ($name, $count, $is_over, $reads) = (shift, 0);
$SIG{USR1} = sub { $is_over = 1 };
$SIG{USR2} = sub { $reads = 1 };
$| = 1;
until ($is_over) {
    if ($reads) {
        open(my $file, "<", "/home/user/carry-unused") or die "carry-unused: $!\n";
        <$file> eq "unused\n" or die "carry-unused has other content\n";
    }
    $count++;
    for my $path ("$name.out", "/tmp/$name.out") {
        open(my $file, ">>", $path) or die "$path: $!\n";
        print $file "$count\n";
        close $file or die "$path: $!\n";
    }
    print "$count\n";
    select undef, undef, undef, 0.5;
}
